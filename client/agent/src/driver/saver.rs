//! Saves the state while the agent owns the name.
//!
//! The application may also save by itself. Each save therefore names the version it follows, and is refused if
//! another version was committed in between; the state is then copied again. This ensures that an older state never
//! supersedes a version that the application saved. The application's version may be the older one, so an inspection of
//! unchanged files checks for it. With `--sync` that would be too late, and a label makes the node refuse such saves (R23).

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::agent::{NO_OWN_ROOM, SYNCED_IN, is_synced_in};
use cairn_client_protocol::api::file::{Recorded, ShowAttributes};
use cairn_client_protocol::api::{Code, Error, SegmentDetail, SegmentSummary};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::connection::is_unknown_request;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};
use cairn_store::attributes::Attributes;
use cairn_store::branch::BRANCH_LABEL;
use cairn_store::digest::Digest;
use cairn_store::segment::{Ack, Epoch, Kind, LABELS_MAX, Version};
use cairn_store::steering::Labels;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::agent::{Agent, Refusals};
use super::branch;
use super::commit_log::{Appended, Logs};
use super::snapshot::check_snapshot;
use crate::host::{Fingerprint, Hook, Host, StagedState};
use crate::machine::{Capture, Event, Look, Origin, Print, Unsaved, Writer};

/// Attempts to save while the application's own saves keep conflicting.
const TRIES: u32 = 4;
/// Longest time for which an inspection waits for the newest version's number. The next inspection asks again.
const HEAD_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the log's thread serves fsyncs without the driver. A periodic save waits meanwhile.
const APPEND_SPAN: Duration = Duration::from_millis(50);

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
    /// Whether a commit log has made the version. It may have a single copy, and a cut that was never confirmed.
    is_fold: bool,
}

/// One save that the machine has asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct SaveOrder {
    pub(super) epoch: Epoch,
    pub(super) ack: Option<Ack>,
    pub(super) cut: bool,
    pub(super) origin: Origin,
    /// The writer that the inspection has found, and whether the application was running then.
    pub(super) writer: Writer,
    pub(super) live: bool,
}

/// Performs the agent's saves and tracks the newest version.
pub(super) struct Saver<'a, H> {
    agent: &'a Agent<'a, H>,
    newest: Mutex<Newest>,
    logs: Logs<'a, H>,
    /// Whether `--after-save` has yet to run, for example to release a lock that `--before-save` took.
    is_hook_due: Cell<bool>,
    /// The fingerprint at the last inspection.
    inspected: Cell<Option<Print>>,
}

impl<'a, H: Host> Saver<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self {
            agent,
            newest: Mutex::default(),
            logs: Logs::new(agent),
            is_hook_due: Cell::default(),
            inspected: Cell::default(),
        }
    }

    /// Records the newest version, its digest if known, and the segment's labels.
    pub(super) async fn begin(&self, version: Option<Version>, digest: Option<Digest>, labels: Labels) {
        self.agent.refusals.take();
        let mut newest = self.newest.lock().await;
        let is_fold = newest.is_fold || self.logs.is_open();
        self.logs.end(None).await;
        *newest = Newest { version, digest, labels, is_fold, ..Newest::default() };
    }

    /// Ends the appends of a run.
    pub(super) fn seal_log(&self) {
        self.logs.seal();
    }

    /// Records the version that the command starts from, unless it or a newer one is already known.
    pub(super) async fn begin_run(&self, version: Option<Version>) {
        // A save that holds the lock would wait for the caller.
        let Ok(mut newest) = self.newest.try_lock() else { return };
        if newest.version < version {
            *newest = Newest { version, labels: newest.labels.clone(), is_fold: newest.is_fold, ..Newest::default() };
        }
        if newest.origin() == Origin::Synced && self.agent.config.settings.capture != Capture::Sync {
            tracing::warn!("the newest version was saved with --sync, and this agent runs without it");
        }
        self.agent.host.begin_run(version.is_some() && !newest.is_cut()).await;
    }

    /// Runs `--before-save`, and inspects the state.
    pub(super) async fn inspect(&self, live: bool) -> Event {
        let (host, settings) = (self.agent.host, &self.agent.config.settings);
        self.after_save(None).await;
        branch::update_peers(self.agent).await;
        self.is_hook_due.set(settings.before_save);
        match host.run_hook(Hook::BeforeSave).await {
            Err(why) if live => return Event::NotSaved(Unsaved::Failed(FileFault::other(why).into())),
            // The hook probably addresses the application, which no longer runs.
            Err(why) => tracing::warn!("{why}; saving anyway, because the command is not running"),
            Ok(()) => {}
        }
        if let Err(fault) = host.check() {
            return Event::NotSaved(Unsaved::Failed(fault));
        }
        let look = host.look(true).await;
        // A save of changed files finds another version by itself, and must not be delayed.
        let before = self.inspected.replace(look.map(|look| look.print));
        let may_skip = !live || look.zip(before).is_some_and(|(look, before)| look.print.is_still(&before));
        // No inspection follows the last one. A cluster manager, though, would fence the machine for a failed stop.
        let must_know = !live && !settings.managed;
        let is_overtaken = may_skip && !settings.live_snapshot && self.is_overtaken().await.unwrap_or(must_know);
        let newest = self.newest.lock().await;
        let look = look.map(|look| Look {
            follows_cut: newest.is_cut(),
            is_overtaken,
            is_bare: !live && host.is_bare(),
            ..look
        });
        if live && settings.live_snapshot {
            // Only the snapshot command can show whether the state has changed.
            let look = look.unwrap_or(Look::new(Print { file: 0, content: 0, sure: false }, Writer::None));
            let print = Print { sure: false, ..look.print };
            return Event::Inspected(Some(Look { print, writer: Writer::None, sound: true, ..look }));
        }
        // A path of another kind than the snapshots is not the state that they stand for.
        Event::Inspected(look.filter(|_| newest.snapshot_kind.is_none_or(|kind| host.kind() == Some(kind))))
    }

    /// Returns whether another process has saved a version with other content than the agent's last one, or `None` if
    /// the cluster does not reply.
    async fn is_overtaken(&self) -> Option<bool> {
        if self.logs.is_open() {
            return Some(false);
        }
        let SegmentDetail { summary, .. } = timeout(HEAD_TIMEOUT, show(self.agent)).await.ok()?.ok()?;
        let mut newest = self.newest.lock().await;
        let is_overtaken = !self.logs.is_open() && summary.head > newest.version && summary.digest != newest.digest;
        if is_overtaken {
            (newest.digest, newest.cut) = (None, None);
        }
        Some(is_overtaken)
    }

    /// Runs `--after-save`, if it is due.
    pub(super) async fn after_save(&self, version: Option<Version>) {
        if self.is_hook_due.get() {
            self.agent.run_hook_or_warn(Hook::AfterSave(version)).await;
            self.is_hook_due.set(false);
        }
    }

    /// Saves the cut that was just taken, the state at the path, or the output of the snapshot command.
    pub(super) async fn save(&self, save: SaveOrder) -> Event {
        self.is_hook_due.set(true);
        let saved = self.save_version(save).await;
        if saved.is_ok() {
            self.agent.host.set_saved(self.takes_snapshot(save) || save.origin.cut_after().is_some());
        }
        saved.unwrap_or_else(Event::NotSaved)
    }

    async fn save_version(&self, save: SaveOrder) -> Result<Event, Unsaved> {
        let mut newest = self.newest.lock().await;
        let Some(Appended { new }) = self.try_append(save, Duration::ZERO, &mut newest).await? else {
            return self.try_save(save, &mut newest).await;
        };
        // A look-up waits for a fold, and the fsyncs must not.
        drop(newest);
        let SegmentDetail { summary, .. } = show(self.agent).await?;
        check_owned(&summary, save.epoch)?;
        Ok(Event::Saved {
            version: summary.head.unwrap_or_default(),
            new: new.map(|(_, size)| size),
            under_replicated: summary.under_replicated,
        })
    }

    /// Works like [`Logs::append`]. If that is impossible, closes the log and returns `None`.
    async fn try_append(
        &self,
        save: SaveOrder,
        span: Duration,
        newest: &mut Newest,
    ) -> Result<Option<Appended>, Unsaved> {
        let is_plain = save.live && save.cut && save.origin == Origin::Synced && save.ack.is_none();
        if is_plain
            && self.agent.deputy.borrow().is_none()
            && let Some(appended) = self.logs.append(span).await.map_err(Unsaved::Failed)?
        {
            newest.version = newest.version.max(appended.new.map(|(version, _)| version));
            return Ok(Some(appended));
        }
        if let Some(SegmentDetail { summary, labels, .. }) = self.logs.close(save.epoch).await.map_err(unsaved)? {
            *newest = Newest { version: summary.head, labels, is_fold: true, ..Newest::default() };
            check_owned(&summary, save.epoch)?;
        }
        Ok(None)
    }

    /// Saves a cut that has the writes of all waiting fsyncs, and then lets them succeed (R23).
    pub(super) async fn commit_fsyncs(&self, epoch: Epoch) -> Result<Version, Unsaved> {
        let mut newest = self.newest.lock().await;
        self.logs.open_if_busy(epoch).await;
        let save =
            SaveOrder { epoch, ack: None, cut: true, origin: Origin::Synced, writer: Writer::Open, live: true };
        if self.try_append(save, APPEND_SPAN, &mut newest).await?.is_some() {
            return Ok(newest.version.unwrap_or_default());
        }
        let before_cut = self.agent.host.fsyncs();
        if let Event::Saved { version, new: Some(_), .. } = self.try_save(save, &mut newest).await?
            && let Some(digest) =
                newest.digest.filter(|_| is_synced_in(&newest.labels, epoch) && self.agent.deputy.borrow().is_none())
        {
            self.logs.set_saved(version, digest);
        }
        self.agent.host.complete_fsyncs(before_cut);
        Ok(newest.version.unwrap_or_default())
    }

    fn takes_snapshot(&self, save: SaveOrder) -> bool {
        save.live && self.agent.config.settings.live_snapshot
    }

    async fn try_save(&self, save: SaveOrder, newest: &mut Newest) -> Result<Event, Unsaved> {
        let saved = self.stage_and_commit(save, newest).await;
        // A hand-over that fails must not reset its back-off.
        if saved.is_ok() && self.agent.deputy.borrow().is_none() {
            self.agent.refusals.take();
        }
        saved
    }

    async fn stage_and_commit(&self, save: SaveOrder, newest: &mut Newest) -> Result<Event, Unsaved> {
        let agent = self.agent;
        let cut = agent.host.last_cut().filter(|_| save.cut && save.origin != Origin::Synced);
        for _ in 0..TRIES {
            let needs_version = save.origin.needs_version(newest.version.unwrap_or_default(), newest.origin())
                || newest.lacks_guard(save)
                || newest.is_fold;
            if !needs_version && cut.is_some() && cut == newest.cut && !newest.is_behind(agent).await? {
                return Ok(newest.unchanged());
            }
            let staged = self.stage(save, newest).await?;
            let is_new = needs_version || cut.zip(newest.cut).is_some_and(|(cut, last)| cut != last);
            // A database that recovers syncs thousands of unchanged files. Those fsyncs need no request.
            let is_fsync = save.live && save.origin == Origin::Synced;
            if !is_new && is_version(agent, &staged, newest).await && (is_fsync || !newest.is_behind(agent).await?) {
                newest.cut = cut;
                return Ok(newest.unchanged());
            }
            let (kind, size) = (staged.kind(), staged.size());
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
                Err(Fault::Request(error)) if error.message.contains(NO_OWN_ROOM) => {
                    agent.refusals.update(|before| Refusals { count: before.count.saturating_add(1), size });
                    return Err(Unsaved::Failed(error.into()));
                }
                Err(fault) => return Err(Unsaved::Failed(fault)),
            }
        }
        let busy = FileFault::other("the application's own saves conflicted with every attempt to save");
        Err(Unsaved::Failed(busy.into()))
    }

    /// Writes the bytes of the next version into the spool.
    async fn stage(&self, save: SaveOrder, newest: &mut Newest) -> Result<H::Staged, Unsaved> {
        let host = self.agent.host;
        if save.cut {
            return host.stage_cut(&self.agent.committer()).await.map_err(|fault| match &fault {
                Fault::Request(error) if error.code == Code::Conflict => Unsaved::Overtaken(fault),
                _ => Unsaved::Failed(fault),
            });
        }
        if self.takes_snapshot(save) {
            let (staged, is_empty) = host.stage_snapshot().await.map_err(Unsaved::Failed)?;
            let mut shown = show(self.agent).await?;
            if shown.summary.head.is_none() && host.kind() == Some(Kind::Tree) {
                shown.summary.kind = Kind::Tree;
            }
            check_snapshot(&shown, &staged, is_empty).map_err(|fault| Unsaved::Failed(fault.into()))?;
            newest.snapshot_kind = Some(staged.kind());
            return Ok(staged);
        }
        let staged = host.stage_copy(save.writer == Writer::Open).await.map_err(Unsaved::NotCopied)?;
        // After a power cut, the agent resumes from the local state if no other node has owned the name. That state must
        // therefore not be older than the saved version.
        host.sync().await.map_err(Unsaved::Failed)?;
        Ok(staged)
    }
}

impl Newest {
    fn origin(&self) -> Origin {
        Origin::of(&self.labels)
    }

    fn is_cut(&self) -> bool {
        self.origin().cut_after().is_some()
    }

    /// Returns whether an fsync is about to rely on a version that the save of another process could still replace.
    fn lacks_guard(&self, save: SaveOrder) -> bool {
        let has_room = self.labels.len() < LABELS_MAX || self.labels.contains_key(SYNCED_IN);
        save.live && save.origin == Origin::Synced && has_room && !is_synced_in(&self.labels, save.epoch)
    }

    /// Returns the first labels that have room. A segment with as many labels as possible is saved without another one.
    fn fitting(&self, labels: impl Iterator<Item = (String, String)>) -> Labels {
        let mut room = self.labels.len()..LABELS_MAX;
        labels.filter(|(key, _)| self.labels.contains_key(key) || room.next().is_some()).collect()
    }

    /// Returns the reply to a save of the same content.
    fn unchanged(&self) -> Event {
        Event::Saved { version: self.version.unwrap_or_default(), new: None, under_replicated: false }
    }

    /// Commits `staged` as the version after this one.
    async fn commit<H: Host>(
        &mut self,
        agent: &Agent<'_, H>,
        save: SaveOrder,
        staged: H::Staged,
    ) -> Result<Event, Fault> {
        let (size, attributes) = (staged.size(), staged.attributes().cloned());
        let terms = &agent.config.terms;
        let mut labels = save.origin.labels_after(self.origin());
        if save.origin == Origin::Synced {
            labels.insert(SYNCED_IN.into(), save.epoch.to_string());
        } else if self.labels.contains_key(SYNCED_IN) {
            labels.insert(SYNCED_IN.into(), String::new());
        }
        let branch = branch::label_save(agent, self.version.unwrap_or_default().next()).await;
        let labels = self.fitting(labels.into_iter().chain(branch.map(|at| (BRANCH_LABEL.into(), at.to_string()))));
        let options = SaveOptions {
            replicas: terms.replicas,
            ack: save.ack.unwrap_or(agent.config.settings.ack),
            keep: terms.keep,
            archive: terms.archive,
            epoch: Some(save.epoch),
            if_version: Some(self.version.unwrap_or(Version::NONE)),
            labels: labels.clone(),
            may_degrade: terms.may_degrade && save.ack.is_none(),
            needs_replica: save.origin == Origin::Synced,
            allows_single_copy: agent.config.settings.allows_single_copy,
            keep_as_before: terms.keep_as_before,
            attributes: attributes.clone(),
            upload: agent.deputy.borrow().is_some(),
            request: agent.client.new_request(),
            ..SaveOptions::new(agent.name().clone(), staged)
        };
        // The save may commit even if its reply is lost, so the cached content is no longer reliable.
        (self.digest, self.cut) = (None, None);
        let SaveOutcome { saved, under_replicated, .. } = agent.host.save(&agent.committer(), options).await?;
        self.version = Some(saved.version);
        self.digest = Some(saved.digest);
        self.size = Some(size);
        self.is_fold = false;
        self.attributes = attributes;
        self.labels.extend(labels);
        self.labels.retain(|_, value| !value.is_empty());
        branch::on_saved(agent, saved.version, saved.digest).await;
        Ok(Event::Saved { version: saved.version, new: Some(size), under_replicated })
    }

    /// Returns whether the application has saved a newer version by itself.
    async fn is_behind<H: Host>(&self, agent: &Agent<'_, H>) -> Result<bool, Unsaved> {
        Ok(show(agent).await?.summary.head != self.version)
    }

    /// Looks up the newest version after a refused save. Returns whether it differs from the known one.
    async fn catch_up<H: Host>(&mut self, agent: &Agent<'_, H>, epoch: Epoch, kind: Kind) -> Result<bool, Unsaved> {
        let name = agent.name();
        let SegmentDetail { summary, labels, .. } = show(agent).await?;
        check_owned(&summary, epoch)?;
        if summary.head.is_none() && summary.kind != kind {
            let path = agent.config.settings.state.display();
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
async fn is_version<H: Host>(agent: &Agent<'_, H>, staged: &impl StagedState, newest: &Newest) -> bool {
    if newest.attributes.is_some() && newest.attributes.as_ref() != staged.attributes() {
        return false;
    }
    let digest = newest.digest.filter(|_| newest.size.is_none_or(|size| size == staged.size()));
    if digest.is_none() || staged.digest().await != digest {
        return false;
    }
    match staged.attributes().filter(|_| newest.attributes.is_none()).zip(newest.version.zip(digest)) {
        Some((attributes, (version, digest))) => has_attributes(agent, version, digest, attributes).await,
        None => true,
    }
}

/// Returns whether a version is known to have these attributes, or none. A single file's digest does not cover them.
async fn has_attributes<H: Host>(agent: &Agent<'_, H>, version: Version, digest: Digest, own: &Attributes) -> bool {
    let (client, name) = (agent.committer(), agent.name().clone());
    let request = ShowAttributes { name, version, digest, epoch: None, stale: false, wait: client.wait() };
    match client.send(&request).await {
        Ok(Recorded::Attributes(saved)) => saved == *own,
        Ok(Recorded::Nothing) => true,
        Ok(Recorded::Removed) => false,
        Err(error) => is_unknown_request(&error),
    }
}

async fn show<H: Host>(agent: &Agent<'_, H>) -> Result<SegmentDetail, Unsaved> {
    agent.committer().show(agent.name()).await.map_err(unsaved)
}

fn unsaved(error: Error) -> Unsaved {
    match error.code {
        Code::NotFound => Unsaved::Lost(error.into()),
        _ => Unsaved::Failed(error.into()),
    }
}

fn check_owned(summary: &SegmentSummary, epoch: Epoch) -> Result<(), Unsaved> {
    // Compare epochs, not owner names: a node can be renamed, and every takeover raises the epoch.
    if summary.epoch != epoch || summary.owner.is_none() {
        let message = format!("the epoch of {} is {}", summary.name, summary.epoch);
        return Err(Unsaved::Lost(Error::new(Code::Conflict, message).into()));
    }
    Ok(())
}
