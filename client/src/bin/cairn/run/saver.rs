//! Saves the state while the agent owns the name.
//!
//! The application may also save by itself. Each save therefore names the version it follows, and is refused if
//! another version was committed in between; the state is then copied again. This ensures that an older state never
//! supersedes a version that the application saved.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::agent::{Event, Look, Print, Unsaved, Writer};
use cairn_client::api::{Code, Error, SegmentDetail};
use cairn_client::fault::{Fault, FileFault};
use cairn_client::save::{Degraded, MoreOptions, SaveOptions, Source};
use cairn_client::writers::Writers;
use cairn_store::archive::Policy;
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::disk::open_regular;
use cairn_store::segment::{Ack, Epoch, Kind, Version};
use tokio::sync::Mutex;

use super::agent::Agent;
use super::hook::Hooks;
use super::stage::{self, Staged};
use crate::args::CopiesArgs;

/// Attempts to save while the application's own saves keep conflicting.
const TRIES: u32 = 4;
/// Maximum number of different warnings about the state that are logged.
const WARNINGS_MAX: usize = 64;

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
}

/// Performs the agent's saves and tracks the newest version.
#[derive(Default)]
pub(super) struct Saver {
    newest: Mutex<Newest>,
    /// The warnings that have been logged.
    warned: Mutex<BTreeSet<String>>,
}

impl Saver {
    /// Records the newest version, and its digest if known.
    pub(super) async fn begin(&self, version: Option<Version>, digest: Option<Digest>) {
        *self.newest.lock().await = Newest { version, digest, ..Newest::default() };
    }

    /// Records the version that the command starts from, unless it or a newer one is already known.
    pub(super) async fn expect(&self, version: Option<Version>) {
        if self.newest.lock().await.version < version {
            self.begin(version, None).await;
        }
    }

    /// Saves the state at the path, or the output of the snapshot command.
    pub(super) async fn save(
        &self,
        agent: &Arc<Agent>,
        epoch: Epoch,
        ack: Option<Ack>,
        look: Look,
        live: bool,
    ) -> Event {
        let hooks = &agent.job.terms.hooks;
        if let Err(fault) = hooks.before_save(agent).await {
            return Event::NotSaved(Unsaved::Failed(fault));
        }
        let after = Hooks::after(agent);
        let saved = self.try_save(agent, epoch, ack, look, live).await;
        let version = if let Ok(Event::Saved { version, .. }) = &saved { Some(*version) } else { None };
        after.end(version).await;
        saved.unwrap_or_else(Event::NotSaved)
    }

    /// Logs each warning once, however often the state is saved.
    async fn warn(&self, warnings: &[String]) {
        let mut warned = self.warned.lock().await;
        for warning in warnings {
            if warned.len() < WARNINGS_MAX && warned.insert(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }
    }

    async fn try_save(
        &self,
        agent: &Agent,
        epoch: Epoch,
        ack: Option<Ack>,
        look: Look,
        live: bool,
    ) -> Result<Event, Unsaved> {
        let mut newest = self.newest.lock().await;
        for _ in 0..TRIES {
            let staged = take(agent, look, live).await.map_err(Unsaved::Failed)?;
            self.warn(&staged.warnings).await;
            if is_version(&staged, &newest).await && !newest.is_behind(agent).await? {
                let version = newest.version.unwrap_or_default();
                return Ok(Event::Saved { version, new: None, under_replicated: false });
            }
            let Staged { spooled, size, kind, attributes, .. } = staged;
            let terms = &agent.job.terms;
            let options = SaveOptions {
                replicas: terms.replicas,
                ack: ack.unwrap_or(terms.ack),
                keep: terms.keep,
                archive: terms.archive,
                epoch: Some(epoch),
                if_version: Some(newest.version.unwrap_or(Version::NONE)),
                ..SaveOptions::new(agent.job.name.clone(), Source::Spooled(spooled))
            };
            let more = MoreOptions {
                may_degrade: terms.degradable && ack.is_none(),
                keep_as_before: terms.keep_as_before,
                attributes: attributes.clone(),
                ..MoreOptions::default()
            };
            // The save may commit even if its reply is lost, so the cached digest is no longer reliable.
            newest.digest = None;
            match agent.client.save_with(options, more).await {
                Ok(Degraded { saved, under_replicated, .. }) => {
                    let version = saved.version;
                    *newest =
                        Newest { version: Some(version), digest: Some(saved.digest), size: Some(size), attributes };
                    return Ok(Event::Saved { version, new: Some(size), under_replicated });
                }
                Err(Fault::Request(error)) if matches!(error.code, Code::Conflict | Code::NotFound) => {
                    if !newest.catch_up(agent, epoch, kind).await? {
                        return Err(Unsaved::Failed(error.into()));
                    }
                }
                Err(fault) => return Err(Unsaved::Failed(fault)),
            }
        }
        let busy = FileFault::other("the application's own saves conflicted with every attempt to save");
        Err(Unsaved::Failed(busy.into()))
    }
}

impl Newest {
    /// Returns whether the application has saved a newer version by itself.
    async fn is_behind(&self, agent: &Agent) -> Result<bool, Unsaved> {
        let shown = agent.client.show(&agent.job.name).await.map_err(|error| match error.code {
            Code::NotFound => Unsaved::Lost(error.into()),
            _ => Unsaved::Failed(error.into()),
        })?;
        Ok(shown.summary.head != self.version)
    }

    /// Looks up the newest version after a refused save. Returns whether it differs from the known one.
    async fn catch_up(&mut self, agent: &Agent, epoch: Epoch, kind: Kind) -> Result<bool, Unsaved> {
        let name = &agent.job.name;
        let shown = match agent.client.show(name).await {
            Ok(shown) => shown,
            Err(error) if error.code == Code::NotFound => return Err(Unsaved::Lost(error.into())),
            Err(error) => return Err(Unsaved::Failed(error.into())),
        };
        let SegmentDetail { summary, .. } = shown;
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
        *self = Self { version: summary.head, digest: summary.digest, size: summary.size, attributes: None };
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

/// Copies the state into the spool. Fails if it was opened or written since the inspection that produced `look`.
async fn take(agent: &Agent, look: Look, live: bool) -> Result<Staged, Fault> {
    let (spool, selection) = (&agent.home.spool, agent.state.selection());
    if live && let Some(snapshot) = agent.job.terms.hooks.snapshot(agent).await? {
        return stage::stage(spool, snapshot.path(), selection).await?.with_attributes_of(agent.state.path()).await;
    }
    let staged = stage::stage(spool, agent.state.path(), selection).await?;
    let now = agent.state.look().await;
    let opened = staged.writers == Writers::Present && look.writer != Writer::Open;
    // A file that was replaced by a rename is consistent, whether the old or the new one was copied.
    let written = now.is_some_and(|now| now.file == look.print.file && now.content != look.print.content);
    // Packing accepts a file that grew, but the files after it may then refer to bytes that were left out.
    if !staged.only_databases && (opened || written) {
        let path = agent.state.path();
        let path = if written { stage::last_changed(path, selection).await } else { path.to_owned() };
        let message = format!("{} changed while it was saved", path.display());
        return Err(FileFault::other(message).hint("wait: the state is saved once no process writes to it").into());
    }
    // After a power cut, the agent resumes from the local state if no other node has owned the name. That state must
    // therefore not be older than the saved version.
    agent.state.sync().await?;
    Ok(staged)
}

/// Inspects the state before a save.
pub(super) async fn inspect(agent: &Agent, live: bool) -> Event {
    if let Err(fault) = agent.state.check() {
        return Event::NotSaved(Unsaved::Failed(fault.into()));
    }
    let print = if agent.state.is_blank() { None } else { agent.state.look().await };
    if live && agent.job.terms.hooks.has_snapshot() {
        // Only the snapshot command can show whether the state has changed.
        let print = print.unwrap_or(Print { file: 0, content: 0, sure: false });
        let print = Print { sure: false, ..print };
        return Event::Inspected(Some(Look { print, writer: Writer::None, sound: true }));
    }
    let Some(print) = print else { return Event::Inspected(None) };
    let (writers, sound) = stage::examine(agent.state.path(), agent.state.selection()).await;
    let writer = match writers {
        Writers::Absent => Writer::None,
        Writers::Unknown => Writer::Unknown,
        Writers::Present => Writer::Open,
    };
    Event::Inspected(Some(Look { print, writer, sound }))
}
