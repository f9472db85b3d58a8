//! Saves an agent's state under the epoch of its ownership.

use std::cell::Cell;

use cairn_client::agent::machine::{Event, Look, Unsaved, Writer};
use cairn_client::protocol::api::file::Save;
use cairn_client::protocol::api::{Code, Error, Progress, SaveRequest, Saved, SegmentDetail};
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_store::digest::Digest;
use cairn_store::disk::Ticket;
use cairn_store::segment::{Ack, Epoch, Kind, Version};
use tokio::time::{Duration, Instant, sleep};

use super::content::Content;
use super::home::{STATE, full};
use super::name::REQUEST_MAX;
use super::site::Site;

/// Most attempts at one save, if the command concurrently saves versions itself.
const TRIES: u32 = 4;
/// Time-out of a save.
const SAVE_MAX: Duration = Duration::from_secs(30);
/// Longest time to copy the state, in milliseconds.
const COPY_MS_MAX: u64 = 10;

/// The newest version known to the agent.
#[derive(Clone, Copy, Debug, Default)]
struct Newest {
    version: Option<Version>,
    digest: Option<Digest>,
}

/// Saves an agent's state and tracks the newest version.
#[derive(Default)]
pub(super) struct Saver(Cell<Newest>);

impl Saver {
    /// Records the newest version, and its digest if known.
    pub(super) fn begin(&self, version: Option<Version>, digest: Option<Digest>) {
        self.0.set(Newest { version, digest });
    }

    /// Records that the command starts from `version`.
    pub(super) fn expect(&self, version: Option<Version>) {
        if self.0.get().version < version {
            self.begin(version, None);
        }
    }

    /// Saves the state file.
    pub(super) async fn save(&self, site: &Site, epoch: Epoch, ack: Option<Ack>, look: Look) -> Event {
        self.try_save(site, epoch, ack, look).await.unwrap_or_else(Event::NotSaved)
    }

    async fn try_save(&self, site: &Site, epoch: Epoch, ack: Option<Ack>, look: Look) -> Result<Event, Unsaved> {
        for _ in 0..TRIES {
            let newest = self.0.get();
            let bytes = take(site, look).await.map_err(Unsaved::Failed)?;
            let digest = Digest::of(&bytes);
            if newest.digest == Some(digest) && show(site).await?.summary.head == newest.version {
                let version = newest.version.unwrap_or_default();
                return Ok(Event::Saved { version, new: None, under_replicated: false });
            }
            site.ledger.staged(digest, Content::read(&bytes));
            // From here on the newest version may change, even if this agent never receives the reply.
            self.0.set(Newest { digest: None, ..newest });
            match save(site, epoch, ack, newest.version, &bytes).await {
                Ok(saved) => {
                    self.0.set(Newest { version: Some(saved.version), digest: Some(saved.digest) });
                    let new = Some(bytes.len() as u64);
                    return Ok(Event::Saved { version: saved.version, new, under_replicated: false });
                }
                Err(Fault::Request(error)) if matches!(error.code, Code::Conflict | Code::NotFound) => {
                    let now = current(site, epoch).await?;
                    self.0.set(now);
                    if now.version == newest.version {
                        return Err(Unsaved::Failed(error.into()));
                    }
                }
                Err(fault) => return Err(Unsaved::Failed(fault)),
            }
        }
        Err(Unsaved::Failed(
            FileFault::other("every attempt conflicted with a save by the application itself").into(),
        ))
    }
}

/// Looks up the newest version after a save was refused.
async fn current(site: &Site, epoch: Epoch) -> Result<Newest, Unsaved> {
    let SegmentDetail { summary, .. } = show(site).await?;
    if summary.epoch != epoch || summary.owner.is_none() {
        let message = format!("the epoch of {} is {}", site.name, summary.epoch);
        return Err(Unsaved::Lost(Error::new(Code::Conflict, message).into()));
    }
    Ok(Newest { version: summary.head, digest: summary.digest })
}

async fn show(site: &Site) -> Result<SegmentDetail, Unsaved> {
    site.client(REQUEST_MAX).show(&site.name).await.map_err(|error| match error.code {
        Code::NotFound => Unsaved::Lost(error.into()),
        _ => Unsaved::Failed(error.into()),
    })
}

/// Copies the state. Fails if it has changed since it was inspected.
async fn take(site: &Site, look: Look) -> Result<Vec<u8>, Fault> {
    let Some(bytes) = site.home.read() else {
        return Err(FileFault::other(format!("{STATE} no longer exists")).into());
    };
    let before = site.home.is_open();
    sleep(Duration::from_millis(site.rng.below(COPY_MS_MAX))).await;
    let opened = (before || site.home.is_open()) && look.writer != Writer::Open;
    if opened || site.home.stat(site.now()).is_none_or(|now| now.content != look.print.content) {
        return Err(FileFault::other(format!("{STATE} changed while it was saved")).into());
    }
    site.home.sync();
    Ok(bytes)
}

async fn save(
    site: &Site,
    epoch: Epoch,
    ack: Option<Ack>,
    newest: Option<Version>,
    bytes: &[u8],
) -> Result<Saved, Fault> {
    let client = site.client(REQUEST_MAX);
    let request = site.new_request();
    let request = SaveRequest {
        request,
        wait: client.wait_in_all(),
        name: site.name.clone(),
        file: Ticket(request.0).to_text(),
        kind: Kind::File,
        replicas: site.options.replicas,
        ack: ack.unwrap_or(site.options.settings.ack),
        keep: site.options.keep,
        if_version: Some(newest.unwrap_or(Version::NONE)),
        epoch: Some(epoch),
        labels: Default::default(),
        archive: None,
    };
    let disk = &site.machine.disk;
    if disk.with_files(|files| files.free()) < bytes.len() as u64 {
        return Err(full("write to", "the spool"));
    }
    let spooled = Spooled { site, file: request.file.clone() };
    disk.write_spool_unsynced(&request.file, bytes).map_err(|error| Error::unavailable(error.to_string()))?;
    let deadline = Instant::now() + SAVE_MAX;
    let saved = loop {
        match client.send(&Save::from(request.clone())).await {
            Ok(Progress::Done(saved)) => break Ok(saved),
            Ok(Progress::Running { .. }) if Instant::now() < deadline => {}
            Ok(Progress::Running { .. }) => {
                break Err(Error::unavailable("the save timed out").unknown().into());
            }
            Err(error) => break Err(error.into()),
        }
    };
    drop(spooled);
    saved
}

/// A file in the spool, removed on drop.
struct Spooled<'a> {
    site: &'a Site,
    file: String,
}

impl Drop for Spooled<'_> {
    fn drop(&mut self) {
        self.site.machine.disk.remove_spool(&self.file);
    }
}

/// Inspects the state file before a save.
pub(super) fn inspect(site: &Site) -> Event {
    let writer = if site.home.is_open() { Writer::Open } else { Writer::None };
    Event::Inspected(site.home.stat(site.now()).map(|print| Look::new(print, writer)))
}
