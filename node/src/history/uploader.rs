//! Writes the history of one segment, and records its progress in the cluster.
//!
//! The uploader takes the head when it first needs it. After any sign of another writer, it reads the tip and decides again.

mod pins;
mod safety;
mod unfinished;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::format::head::{Hold, Terms};
use cairn_node_history::{Admission, Drafts, Error as Failed, Lane, SafetyNote, Tip, Writer};
use cairn_store::archive::history::{Cursor, CursorState};
use cairn_store::id::SegmentId;
use cairn_store::meta::{Command, State};
use cairn_store::name::Name;
use cairn_store::segment::{Segment, Version};
use tokio::sync::{Notify, OnceCell};

use super::Histories;
use super::errors::{explain, superseded};
use super::source::Source;

/// Time for which an urgent release waits for a compaction. A container gets 10 s for its whole stop.
const LAST_COMPACTION_MAX: Duration = Duration::from_secs(3);
/// Time for which a release waits for its sweep. The next writer finishes that.
const LAST_SWEEP_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Uploader {
    pub(super) node: Arc<Histories>,
    pub(super) segment: SegmentId,
    name: Name,
    /// Notified while the history lacks the newest version.
    pub(crate) behind: Notify,
    /// Notified after each upload: one for the task that writes bases, and one for that which writes spans.
    pub(super) extended: [Notify; 2],
    /// Held during an upload or a release.
    uploading: tokio::sync::Mutex<()>,
    status: Mutex<Status>,
    drafts: OnceCell<Arc<Drafts>>,
}

#[derive(Default)]
struct Status {
    writer: Option<Arc<Writer>>,
    /// The last uploaded version.
    parent: Option<Source>,
    confirmed: Version,
    /// The copies whose uploads were interrupted.
    unfinished: BTreeMap<Lane, Source>,
    /// The versions of the running uploads that may take several parts.
    large: BTreeMap<Lane, Version>,
    /// The version that the cluster keeps for an upload.
    recorded: Option<Version>,
    failures: BTreeMap<Duty, String>,
    /// The pin of the version that an imported rollback replaces.
    rolled_back: Option<SafetyNote>,
    /// The abandoned version, if the history is known to pin it.
    pinned_abandoned: Option<Version>,
}

/// An operation whose failure is reported until it succeeds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Upload,
    Confirm,
    Rebase,
    Shorten,
    Sweep,
    Pin,
}

impl Uploader {
    pub(super) fn new(node: Arc<Histories>, segment: &Segment) -> Self {
        Self {
            node,
            segment: segment.id,
            name: segment.name.clone(),
            behind: Notify::new(),
            extended: Default::default(),
            uploading: Default::default(),
            status: Mutex::default(),
            drafts: OnceCell::new(),
        }
    }

    /// Takes the head, unless the history has changed since `tip`. The caller has the name's turn, and has checked R26.
    pub(crate) async fn take(&self, tip: &Tip, state: &State) -> Result<Arc<Writer>, Error> {
        let Self { node, name, .. } = self;
        node.probe_once(name).await?;
        let terms = Terms {
            cluster: node.cluster.id(),
            segment: self.segment,
            epoch: self.segment_in(state)?.epoch.max(tip.epoch()),
            retention: node.setup.retention(tip.head().map(|head| head.terms.retention)),
            hold: node.setup.hold(),
            boot: node.setup.is_fenced().then(|| node.boot()),
        };
        let number = tip.head().map_or(0, |head| head.writer).saturating_add(1);
        let cursor = Cursor { tier: node.tier()?, writer: number, version: tip.version, state: CursorState::Writing };
        self.status().writer = None;
        // After a long stop, the move of the cursor would remove that version.
        self.record_unfinished().await;
        let mut recorded = state.cursors.get(&self.segment).copied();
        // The store may only seem empty, so the cursor goes back only once the new head exists.
        if recorded.is_none_or(|recorded| recorded.writer <= number) {
            self.record(recorded.replace(cursor), cursor).await?;
        }
        let taken =
            Writer::take_with(&node.history(name), tip.found.clone(), terms, self.drafts().await.clone()).await;
        let writer = Arc::new(self.check(taken)?);
        if writer.newest() != tip.version {
            return Err(Error::unavailable(format!("the history of {name} changed while its head was taken")));
        }
        self.record(recorded, cursor).await?;
        node.record_take(self.segment, number).await?;
        node.end_outage().await;
        self.status().writer = Some(writer.clone());
        // The path may need a base, for a damaged object or a new key.
        self.behind.notify_one();
        Ok(writer)
    }

    /// Uploads the newest version.
    pub(super) async fn upload(&self) -> Result<(), Error> {
        let _uploading = self.uploading.lock().await;
        self.report(Duty::Upload, self.append_newest().await)
    }

    /// Acknowledges the uploads, and renews the head's lease.
    pub(super) async fn confirm(&self) -> Result<(), Error> {
        let attempt = async || self.check(self.node.briefly(self.writer().await?.confirm()).await);
        let had_writer = self.status().writer.is_some();
        let confirmed = match attempt().await {
            // The second attempt finds out whose head it is.
            Err(_) if had_writer && self.status().writer.is_none() => attempt().await,
            confirmed => confirmed,
        };
        self.report(Duty::Confirm, confirmed.map(|version| self.status().confirmed = version))?;
        self.save_mirrored_pins().await
    }

    /// Renews the head's lease, even while the history awaits the repair of an object.
    pub(crate) async fn renew(&self) -> Result<(), Error> {
        self.check(self.node.briefly(self.writer().await?.change_terms(|_| {})).await)
    }

    /// Returns once every later writer continues from the version that is the newest now, or from a successor.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let wanted = self.segment_in(&self.node.read_state().await?)?.head;
        self.upload().await?;
        self.confirm().await?;
        // A new writer may have begun before that upload.
        if self.status().confirmed < wanted { Err(explain(&self.name, Failed::Taken)) } else { Ok(()) }
    }

    /// Flushes, and leaves the history to other machines.
    pub(crate) async fn release(&self, is_urgent: bool) -> Result<(), Error> {
        if self.cursor().is_some_and(|cursor| cursor.state == CursorState::Released) {
            return Ok(());
        }
        self.flush().await?;
        // A node that lives for one save has no other time for upkeep.
        if is_urgent {
            self.node.env.timeout(LAST_COMPACTION_MAX, self.compact()).await;
        } else {
            self.compact().await;
        }
        self.node.env.timeout(LAST_SWEEP_MAX, self.sweep()).await;
        let mut pinned = Ok(());
        if self.upkeep_failure().is_some() {
            // This writes a base if an object is missing.
            self.flush().await?;
            if !is_urgent {
                pinned = self.pin_earlier().await;
            }
        }
        // A retry of the release would find nothing left to do.
        let pinned = pinned.map_err(|error| Error { retryable: false, ..error });
        let _uploading = self.uploading.lock().await;
        let writer = self.writer().await?;
        self.advance(&writer, CursorState::Released).await?;
        if let Err(error) = self.node.briefly(writer.change_terms(|terms| terms.hold = Hold::Released)).await {
            tracing::warn!(name = %self.name, %error, "failed to release a history; its lease will expire");
        }
        pinned
    }

    pub(super) async fn compact(&self) {
        self.rebase().await;
        self.shorten().await;
    }

    /// Continues an unfinished base, or writes one of the last uploaded version if that is due. The bases for pins follow.
    pub(super) async fn rebase(&self) {
        let Some(writer) = self.current_writer() else { return };
        let rebase = async {
            for source in self.sources(Lane::Rebase).await {
                let snapshot = source.snapshot();
                let bytes = if writer.needs_base(&snapshot) { source.manifest.size } else { 0 };
                self.while_kept(Lane::Rebase, &source, bytes, writer.rebase(&snapshot)).await?;
            }
            Ok(())
        };
        let _ = self.report(Duty::Rebase, self.check(rebase.await));
        let _ = self.pin_earlier().await;
    }

    /// Continues an unfinished span, or writes one to the last uploaded version if that is due.
    pub(super) async fn shorten(&self) {
        let Some(writer) = self.current_writer() else { return };
        let shorten = async {
            for source in self.sources(Lane::Shorten).await {
                let snapshot = source.snapshot();
                let bytes = writer.span_bytes(&snapshot);
                self.while_kept(Lane::Shorten, &source, bytes, writer.shorten(&snapshot)).await?;
            }
            Ok(())
        };
        let _ = self.report(Duty::Shorten, self.check(shorten.await));
    }

    /// Yields the copy of an unfinished compaction, and then the one that was uploaded last by that time.
    async fn sources(&self, lane: Lane) -> impl Iterator<Item = Source> + Send {
        let state = self.node.cluster.now().state;
        let unfinished = match self.segment_in(&state) {
            Ok(segment) => self.unfinished(lane, &state, segment).await,
            Err(_) => None,
        };
        unfinished.into_iter().chain(std::iter::once_with(|| self.status().parent.clone()).flatten())
    }

    /// Returns whether a failed base waits for its next attempt.
    pub(super) fn has_failed_base(&self) -> bool {
        self.status().failures.keys().any(|duty| matches!(duty, Duty::Rebase | Duty::Pin))
    }

    pub(super) async fn sweep(&self) {
        if let Some(writer) = self.current_writer() {
            self.expire_safety_pins(&writer).await;
            let swept = writer.sweep().await.map(drop);
            // Only this writer knows of a missing object, so it must stay and write a base. Under a stale head, it must
            // acknowledge nothing more.
            if matches!(swept, Err(Failed::Unreadable { flaw: Flaw::Stale { .. }, .. })) {
                self.status().writer = None;
            }
            self.behind.notify_one();
            let _ = self.report(Duty::Sweep, swept.map_err(|error| explain(&self.name, error)));
        }
    }

    /// Opens the last uploaded version again and closes the others, so that their former stacks no longer take space.
    pub(crate) async fn reopen_parent(&self) {
        self.status().unfinished.clear();
        let Some(version) = self.status().parent.as_ref().map(|parent| parent.manifest.version) else { return };
        let state = self.node.cluster.now().state;
        let Ok(segment) = self.segment_in(&state) else { return };
        let Ok(reopened) = Source::open(&self.node, &state, segment, version).await else { return };
        let mut status = self.status();
        let has_moved = |parent: &Source| parent.manifest.version == version && parent.stack() != reopened.stack();
        if status.parent.as_ref().is_some_and(has_moved) {
            status.parent = Some(reopened);
        }
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        self.current_writer().is_some_and(|writer| writer.newest() > self.status().confirmed)
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.status().failures.range(..=Duty::Confirm).map(|(_, why)| why.clone()).next()
    }

    pub(crate) fn upkeep_failure(&self) -> Option<String> {
        self.status().failures.range(Duty::Rebase..).map(|(_, why)| why.clone()).next()
    }

    async fn append_newest(&self) -> Result<(), Error> {
        let writer = self.writer().await?;
        self.append_unfinished(&writer).await?;
        let state = self.node.cluster.now().state;
        let segment = self.segment_in(&state)?;
        if segment.head == Version::NONE {
            return Ok(());
        }
        self.append_pinned(&writer, &state, segment).await?;
        self.append(&writer, &state, segment, segment.head).await?;
        self.update_safety_pins(&writer, &state, segment).await?;
        self.deliver_pins(&writer).await.map(drop)
    }

    /// Completes an interrupted upload first. With the newest version instead, a busy program's would never finish.
    async fn append_unfinished(&self, writer: &Writer) -> Result<(), Error> {
        let state = self.node.cluster.now().state;
        let segment = self.segment_in(&state)?;
        match self.unfinished(Lane::Append, &state, segment).await {
            Some(source) if writer.can_append(source.manifest.version).await => {
                self.append_from(writer, &state, segment, source).await
            }
            _ => Ok(()),
        }
    }

    async fn append(&self, writer: &Writer, state: &State, segment: &Segment, version: Version) -> Result<(), Error> {
        self.append_from(writer, state, segment, Source::open(&self.node, state, segment, version).await?).await
    }

    async fn append_from(
        &self,
        writer: &Writer,
        state: &State,
        segment: &Segment,
        source: Source,
    ) -> Result<(), Error> {
        let node = &self.node;
        // Retention removes a version whose upload outlasts a few saves.
        let known = self.status().parent.clone().filter(|parent| parent.manifest.version == writer.newest());
        let parent = match known {
            None => Source::open(node, state, segment, writer.newest()).await.ok(),
            known => known,
        };
        let child = source.clone();
        let parent = node.env.blocking(move || parent.map(|parent| parent.as_parent_of(&child))).await.ok().flatten();
        let snapshot = source.snapshot();
        let changed = parent.as_ref().and_then(|parent| parent.changed.as_ref());
        let is_new = source.manifest.version > writer.newest();
        let bytes = if is_new { changed.map_or(source.manifest.size, |patch| patch.data_bytes()) } else { 0 };
        let append = async {
            match writer.append(&snapshot, parent).await {
                // The damage may be in the parent, which a base does not need.
                Err(Failed::Local(_)) => writer.append(&snapshot, None).await,
                appended => appended,
            }
        };
        let appended = self.while_kept(Lane::Append, &source, bytes, append).await;
        if matches!(appended, Err(Failed::Local(_))) {
            node.cluster.request_verification(node.cluster.me(), source.manifest.object);
        }
        self.check(appended)?;
        if node.setup.is_mirrored() {
            writer.keep(Vec::from_iter(segment.versions.iter().map(|(version, it)| (*version, it.pinned)))).await;
        }
        self.status().parent = Some(source);
        self.extended.iter().for_each(Notify::notify_one);
        self.advance(writer, CursorState::Writing).await
    }

    /// Returns the writer, and takes the head first if that is necessary and allowed.
    async fn writer(&self) -> Result<Arc<Writer>, Error> {
        let _turn = self.node.turns.wait(&self.name).await;
        if let Some(writer) = self.current_writer() {
            return Ok(writer);
        }
        if self.has_ended() {
            return Err(superseded(&self.name));
        }
        let (tip, state) = self.node.read_tip(&self.name).await?;
        let segment = Some(self.segment_in(&state)?);
        let from = state.cursors.get(&self.segment).copied();
        // A successor may have removed the name, or changed its pins, without a new version.
        let is_outdated = tip.head().zip(from).is_some_and(|(head, from)| {
            from.writer < head.writer && (head.terms.hold == Hold::Removed || self.node.setup.is_mirrored())
        });
        if !is_outdated && tip.is_continued_by(&state, segment) && tip.admission(&state, segment) == Admission::Free {
            if self.node.lease_of_other_boot(&tip).is_some() {
                return Err(Error::unavailable(
                    "the lease of an earlier boot, or of a copy of this machine, has not ended",
                ));
            }
            return self.take(&tip, &state).await;
        }
        let (writer, version) = from.map(|from| (from.writer, from.version)).unwrap_or_default();
        self.record(from, Cursor { tier: self.node.tier()?, writer, version, state: CursorState::Superseded })
            .await?;
        Err(superseded(&self.name))
    }

    /// Returns the writer, unless the cluster has recorded its end.
    pub(super) fn current_writer(&self) -> Option<Arc<Writer>> {
        let writer = self.status().writer.clone()?;
        self.cursor_of(&writer).map(|_| writer)
    }

    /// Returns whether only a request can take the head again.
    pub(super) fn has_ended(&self) -> bool {
        self.cursor().is_some_and(|cursor| cursor.state != CursorState::Writing)
    }

    fn cursor(&self) -> Option<Cursor> {
        self.node.cluster.view.borrow().state.cursors.get(&self.segment).copied()
    }

    fn cursor_of(&self, writer: &Writer) -> Option<Cursor> {
        let is_in_store = |cursor: &Cursor| self.node.tier().ok().is_none_or(|tier| tier == cursor.tier);
        self.cursor()
            .filter(|cursor| (cursor.writer, cursor.state) == (writer.number(), CursorState::Writing))
            .filter(is_in_store)
    }

    async fn advance(&self, writer: &Writer, state: CursorState) -> Result<(), Error> {
        let from = self.cursor_of(writer).ok_or_else(|| explain(&self.name, Failed::Taken))?;
        self.record(Some(from), Cursor { version: writer.newest(), state, ..from }).await
    }

    pub(crate) async fn record(&self, from: Option<Cursor>, to: Cursor) -> Result<(), Error> {
        if from == Some(to) {
            return Ok(());
        }
        let command = Command::MoveCursor { segment: self.segment, from, to };
        let reply = self.node.cluster.propose_and_see(command, self.node.deadline()).await?;
        reply.map(drop).map_err(|why| Error::unavailable(format!("cannot record the upload of {}: {why}", self.name)))
    }

    fn segment_in<'a>(&self, state: &'a State) -> Result<&'a Segment, Error> {
        let removed = || Error::new(Code::NotFound, format!("{} was removed", self.name));
        state.segments.get(&self.segment).map(Arc::as_ref).ok_or_else(removed)
    }

    /// Drops the writer if its head is gone.
    fn check<T>(&self, result: Result<T, Failed>) -> Result<T, Error> {
        if matches!(result, Err(Failed::Taken | Failed::Unreadable { .. })) {
            self.status().writer = None;
        }
        result.map_err(|error| explain(&self.name, error))
    }

    fn report(&self, duty: Duty, result: Result<(), Error>) -> Result<(), Error> {
        let before = self.status().failures.remove(&duty);
        result.inspect_err(|error| {
            self.status().failures.insert(duty, error.message.clone());
            if before.is_none() {
                tracing::warn!(name = %self.name, %error, "failed to write a history in global storage");
            }
        })
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
