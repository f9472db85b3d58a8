//! Saves the state while the agent owns the name.
//!
//! The application may also save by itself. Each save therefore names the version it follows, and is refused if
//! another version was committed in between; the state is then copied again. This ensures that an older state never
//! supersedes a version that the application saved.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client::agent::cut::Fingerprint;
use cairn_client::agent::machine::{Event, Look, Origin, Print, Unsaved, Writer};
use cairn_client::protocol::api::{Code, Error, SegmentDetail};
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_client::requests::save::{SaveOptions, SaveOutcome, Source};
use cairn_store::archive::Policy;
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::disk::open_regular;
use cairn_store::segment::{Ack, Epoch, Kind, LABELS_MAX, Version};
use cairn_store::steering::Labels;
use tokio::sync::Mutex;

use super::capture::StateReader;
use super::capture::copy::{self, Staged};
use super::driver::Agent;
use super::hook::Hooks;
use crate::commands::save::args::CopiesArgs;

/// Attempts to save while the application's own saves keep conflicting.
const TRIES: u32 = 4;

/// Options for the agent's saves.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    pub(super) every: Option<Duration>,
    pub(super) replicas: u8,
    pub(super) ack: Ack,
    /// Whether fewer copies are enough while a node is down. True unless `--ack` or `--replicas` was given.
    pub(super) degradable: bool,
    pub(super) keep: u32,
    /// Whether `keep` applies only to a new name.
    pub(super) keep_as_before: bool,
    /// Policy for uploads to global storage.
    pub(super) archive: Option<Policy>,
    pub(super) hooks: Hooks,
}

impl Terms {
    pub(super) fn new(every: Option<Duration>, copies: &CopiesArgs, hooks: Hooks) -> Self {
        let CopiesArgs { replicas, ack, keep, keep_as_before, archive, .. } = *copies;
        Self { every, replicas, ack: ack.into(), degradable: !copies.is_typed, keep, keep_as_before, archive, hooks }
    }
}

/// The newest version, as far as the agent knows.
#[derive(Clone, Debug, Default)]
struct Newest {
    version: Option<Version>,
    digest: Option<Digest>,
    size: Option<u64>,
    /// The attributes of a single file, if this agent saved the version.
    attributes: Option<Attributes>,
    /// The cut that has the same content, if there is one.
    cut: Option<Fingerprint>,
    /// The kind of the last snapshot that was accepted.
    snapshot_kind: Option<Kind>,
    /// The segment's labels, which include the origin of the last version that an agent saved.
    labels: Labels,
}

/// One save that the machine has asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct SaveOrder {
    pub(super) epoch: Epoch,
    pub(super) ack: Option<Ack>,
    pub(super) cut: bool,
    pub(super) origin: Origin,
    /// The result of the inspection, and whether the application was running then.
    pub(super) look: Look,
    pub(super) live: bool,
}

/// Performs the agent's saves and tracks the newest version.
#[derive(Default)]
pub(super) struct Saver {
    pub(super) reader: Arc<StateReader>,
    newest: Mutex<Newest>,
    /// Whether `--after-save` has yet to run, for example to release a lock that `--before-save` took.
    is_hook_due: AtomicBool,
}

impl Saver {
    /// Records the newest version, its digest if known, and the segment's labels.
    pub(super) async fn begin(&self, version: Option<Version>, digest: Option<Digest>, labels: Labels) {
        *self.newest.lock().await = Newest { version, digest, labels, ..Newest::default() };
    }

    /// Records the version that the command starts from, unless it or a newer one is already known.
    pub(super) async fn begin_run(&self, agent: &Agent, version: Option<Version>) {
        // A save that holds the lock would wait for the caller.
        let Ok(mut newest) = self.newest.try_lock() else { return };
        if newest.version < version {
            *newest = Newest { version, labels: newest.labels.clone(), ..Newest::default() };
        }
        self.reader.begin_run(agent, version.is_some() && !newest.is_cut()).await;
    }

    /// Runs `--before-save`, and inspects the state.
    pub(super) async fn inspect(&self, agent: &Arc<Agent>, live: bool) -> Event {
        let hooks = &agent.job.terms.hooks;
        self.after_save(agent, None).await;
        self.is_hook_due.store(hooks.before_save.is_some(), Ordering::Relaxed);
        match hooks.before_save(agent).await {
            Err(fault) if live => return Event::NotSaved(Unsaved::Failed(fault)),
            // The hook probably addresses the application, which no longer runs.
            Err(fault) => tracing::warn!("{fault}; saving anyway, because the command is not running"),
            Ok(()) => {}
        }
        if let Err(fault) = agent.state.check() {
            return Event::NotSaved(Unsaved::Failed(fault.into()));
        }
        let look = self.reader.look(agent, true).await;
        let newest = self.newest.lock().await;
        let look = look.map(|look| Look { follows_cut: newest.is_cut(), ..look });
        if live && hooks.has_snapshot() {
            // Only the snapshot command can show whether the state has changed.
            let look = look.unwrap_or(Look::new(Print { file: 0, content: 0, sure: false }, Writer::None));
            let print = Print { sure: false, ..look.print };
            return Event::Inspected(Some(Look { print, writer: Writer::None, sound: true, ..look }));
        }
        // A path of another kind than the snapshots is not the state that they stand for.
        Event::Inspected(look.filter(|_| newest.snapshot_kind.is_none_or(|kind| agent.state.kind() == Some(kind))))
    }

    /// Runs `--after-save`, if it is due.
    pub(super) async fn after_save(&self, agent: &Agent, version: Option<Version>) {
        if self.is_hook_due.load(Ordering::Relaxed) {
            agent.job.terms.hooks.after_save(agent, version).await;
            self.is_hook_due.store(false, Ordering::Relaxed);
        }
    }

    /// Saves the cut that was just taken, the state at the path, or the output of the snapshot command.
    pub(super) async fn save(&self, agent: &Agent, save: SaveOrder) -> Event {
        self.is_hook_due.store(true, Ordering::Relaxed);
        let saved = self.try_save(agent, save).await;
        if saved.is_ok() {
            let is_snapshot = save.live && agent.job.terms.hooks.has_snapshot();
            self.reader.set_saved(is_snapshot || save.origin != Origin::Plain);
        }
        saved.unwrap_or_else(Event::NotSaved)
    }

    async fn try_save(&self, agent: &Agent, save: SaveOrder) -> Result<Event, Unsaved> {
        let mut newest = self.newest.lock().await;
        let cut = self.reader.last_cut().filter(|_| save.cut);
        for _ in 0..TRIES {
            let needs_version = save.origin.needs_version(newest.version.unwrap_or_default(), newest.origin());
            if !needs_version && cut.is_some() && cut == newest.cut && !newest.is_behind(agent).await? {
                return Ok(newest.unchanged());
            }
            let staged = self.take(agent, save, &mut newest).await?;
            self.reader.warn(&staged.warnings);
            let is_new = needs_version || cut.zip(newest.cut).is_some_and(|(cut, last)| cut != last);
            if !is_new && is_version(&staged, &newest).await && !newest.is_behind(agent).await? {
                newest.cut = cut;
                return Ok(newest.unchanged());
            }
            let kind = staged.kind;
            match newest.commit(agent, save, staged).await {
                Ok(event) => {
                    newest.cut = cut;
                    return Ok(event);
                }
                Err(Fault::Request(error)) if matches!(error.code, Code::Conflict | Code::NotFound) => {
                    if !newest.catch_up(agent, save.epoch, kind).await? {
                        return Err(Unsaved::Failed(error.into()));
                    }
                    if save.cut && save.live {
                        return Err(Unsaved::Overtaken(error.into()));
                    }
                }
                Err(fault) => return Err(Unsaved::Failed(fault)),
            }
        }
        let busy = FileFault::other("the application's own saves conflicted with every attempt to save");
        Err(Unsaved::Failed(busy.into()))
    }

    /// Writes the bytes of the next version into the spool.
    async fn take(&self, agent: &Agent, save: SaveOrder, newest: &mut Newest) -> Result<Staged, Unsaved> {
        let (spool, selection) = (&agent.home.spool, agent.state.selection());
        if save.cut {
            return self.reader.stage_cut(agent).await.map_err(Unsaved::Failed);
        }
        if save.live
            && let Some(snapshot) = agent.job.terms.hooks.snapshot(agent).await.map_err(Unsaved::Failed)?
        {
            let staged = copy::stage(spool, snapshot.path(), selection, true).await.map_err(Unsaved::Failed)?;
            check_snapshot(&show(agent).await?, snapshot.path(), &staged)
                .map_err(|fault| Unsaved::Failed(fault.into()))?;
            newest.snapshot_kind = Some(staged.kind);
            return staged.with_attributes_of(agent.state.path()).await.map_err(Unsaved::Failed);
        }
        let may_be_open = save.look.writer == Writer::Open;
        let staged =
            copy::stage(spool, agent.state.path(), selection, may_be_open).await.map_err(Unsaved::NotCopied)?;
        // After a power cut, the agent resumes from the local state if no other node has owned the name. That state must
        // therefore not be older than the saved version.
        agent.state.sync().await.map_err(|fault| Unsaved::Failed(fault.into()))?;
        Ok(staged)
    }
}

impl Newest {
    fn origin(&self) -> Origin {
        Origin::of(&self.labels)
    }

    fn is_cut(&self) -> bool {
        matches!(self.origin(), Origin::Cut(_))
    }

    /// Returns the reply to a save of the same content.
    fn unchanged(&self) -> Event {
        Event::Saved { version: self.version.unwrap_or_default(), new: None, under_replicated: false }
    }

    /// Commits `staged` as the version after this one.
    async fn commit(&mut self, agent: &Agent, save: SaveOrder, staged: Staged) -> Result<Event, Fault> {
        let Staged { spooled, size, attributes, .. } = staged;
        let terms = &agent.job.terms;
        let mut labels = save.origin.labels_after(self.origin());
        // A segment with as many labels as possible is saved without another one.
        labels.retain(|key, _| self.labels.len() < LABELS_MAX || self.labels.contains_key(key));
        let options = SaveOptions {
            replicas: terms.replicas,
            ack: save.ack.unwrap_or(terms.ack),
            keep: terms.keep,
            archive: terms.archive,
            epoch: Some(save.epoch),
            if_version: Some(self.version.unwrap_or(Version::NONE)),
            labels: labels.clone(),
            may_degrade: terms.degradable && save.ack.is_none(),
            keep_as_before: terms.keep_as_before,
            attributes: attributes.clone(),
            ..SaveOptions::new(agent.job.name.clone(), Source::Spooled(spooled))
        };
        // The save may commit even if its reply is lost, so the cached content is no longer reliable.
        (self.digest, self.cut) = (None, None);
        let SaveOutcome { saved, under_replicated, .. } = agent.client.save_version(options).await?;
        self.version = Some(saved.version);
        self.digest = Some(saved.digest);
        self.size = Some(size);
        self.attributes = attributes;
        self.labels.extend(labels);
        self.labels.retain(|_, value| !value.is_empty());
        Ok(Event::Saved { version: saved.version, new: Some(size), under_replicated })
    }

    /// Returns whether the application has saved a newer version by itself.
    async fn is_behind(&self, agent: &Agent) -> Result<bool, Unsaved> {
        Ok(show(agent).await?.summary.head != self.version)
    }

    /// Looks up the newest version after a refused save. Returns whether it differs from the known one.
    async fn catch_up(&mut self, agent: &Agent, epoch: Epoch, kind: Kind) -> Result<bool, Unsaved> {
        let name = &agent.job.name;
        let SegmentDetail { summary, labels, .. } = show(agent).await?;
        // Compare epochs, not owner names: a node can be renamed, and every takeover raises the epoch.
        if summary.epoch != epoch || summary.owner.is_none() {
            let message = format!("the epoch of {name} is {}", summary.epoch);
            return Err(Unsaved::Lost(Error::new(Code::Conflict, message).into()));
        }
        if summary.head.is_none() && summary.kind != kind {
            let path = agent.state.path().display();
            let message = format!("{path} is a {kind}, but {name} is registered as a {}", summary.kind);
            let hint =
                "stop the agent, remove the name with `cairn rm`, and end --state with a slash if it is a directory";
            return Err(Unsaved::Failed(Error::new(Code::Conflict, message).hint(hint).into()));
        }
        let changed = summary.head != self.version;
        *self = Self {
            version: summary.head,
            digest: summary.digest,
            size: summary.size,
            attributes: None,
            cut: None,
            labels,
            ..*self
        };
        Ok(changed)
    }
}

/// Returns whether `staged` is identical to the newest version, so that no save is needed.
async fn is_version(staged: &Staged, newest: &Newest) -> bool {
    if newest.attributes.is_some() && newest.attributes != staged.attributes {
        return false;
    }
    let Some(digest) = newest.digest.filter(|_| newest.size.is_none_or(|size| size == staged.size)) else {
        return false;
    };
    let path = staged.spooled.path().to_owned();
    let hashed = tokio::task::spawn_blocking(move || {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(open_regular(&path)?)?;
        Ok::<_, io::Error>(Digest(hasher.finalize().into()))
    });
    matches!(hashed.await, Ok(Ok(found)) if found == digest)
}

async fn show(agent: &Agent) -> Result<SegmentDetail, Unsaved> {
    agent.client.show(&agent.job.name).await.map_err(|error| match error.code {
        Code::NotFound => Unsaved::Lost(error.into()),
        _ => Unsaved::Failed(error.into()),
    })
}

/// Refuses a snapshot of another kind than the segment, and an empty one in place of a version with content.
fn check_snapshot(shown: &SegmentDetail, path: &Path, staged: &Staged) -> Result<(), FileFault> {
    let noun = |kind| if kind == Kind::Tree { "directory" } else { "file" };
    let (name, wanted) = (&shown.summary.name, noun(shown.summary.kind));
    if staged.kind != shown.summary.kind {
        let message = format!("the --snapshot command wrote a {}, but {name} holds a {wanted}", noun(staged.kind));
        let hint = format!("make it write a {wanted} to CAIRN_SNAPSHOT, from which the application can start");
        return Err(FileFault::other(message).hint(hint));
    }
    let is_empty = staged.size == 0 || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    match shown.summary.head.zip(shown.summary.size) {
        Some((head, size)) if is_empty && size > staged.size => {
            let message =
                format!("the --snapshot command wrote an empty {wanted}, but version {head} has {size} bytes");
            Err(FileFault::other(message).hint("make it exit with an error if it cannot take the snapshot"))
        }
        _ => Ok(()),
    }
}
