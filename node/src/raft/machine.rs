//! Raft's state machine: applies entries, builds snapshots, and publishes the newest state.
//!
//! The snapshot and the log are the source of truth (R11). The applied state is kept in memory. A snapshot is a clone
//! of it, which a thread writes to disk while further entries are applied. Raft purges its log only up to a durable
//! snapshot.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bincode::Options;
use cairn_store::level::Level;
use cairn_store::meta::apply::Position;
use cairn_store::meta::{History, State, Watched};
use cairn_store::time::LogTime;
use cairn_store::{crash_point, record};
use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::types::{AppReply, LogId, Types};
use crate::env::{Disk, Env, is_transient};

/// Kind of the first record of a snapshot file, which holds the snapshot's position in the log.
pub const PLACE_KIND: record::Kind = record::Kind { tag: *b"RAFT", version: 1 };

/// A snapshot of the replicated state.
pub type Snapshot = SnapshotOf<Types, State>;

/// The newest applied state and its position in the log. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The replicated state.
    pub state: State,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last applied membership.
    pub membership: Arc<StoredMembershipOf<Types>>,
    /// The newest changes, for watchers.
    pub history: History,
    /// Total size of the entries that were applied since the start or the last installed snapshot, in bytes.
    pub applied_bytes: u64,
    /// The term of the newest valid stamp, and the local time and log time at which that term's first stamp was
    /// applied.
    stamped: Option<(u64, Duration, LogTime)>,
}

impl View {
    /// Whether the index of `id` is at or before the last applied entry.
    pub fn covers(&self, id: &LogId) -> bool {
        self.applied.is_some_and(|applied| id.index() <= applied.index())
    }

    /// Whether the leader's entry `id` conflicts with an applied entry. The check uses only the last applied id and
    /// the fact that terms never decrease along a log.
    pub fn is_replaced_by(&self, id: &LogId) -> bool {
        let term = |id: &LogId| id.committed_leader_id().term;
        let differs = |last: LogId| term(id) > term(&last) || (id.index() == last.index() && *id != last);
        self.covers(id) && self.applied.is_some_and(differs)
    }

    /// Reads a whole snapshot file. Fails with `InvalidData` if it is damaged or has an unknown version.
    pub fn read(source: &mut dyn io::Read) -> io::Result<Self> {
        let place = read_place(source)?;
        let state = State::read(source).map_err(damaged)?;
        Ok(Self::restored(state, place.applied, place.membership))
    }

    /// Builds a view from a snapshot, without any earlier history.
    fn restored(state: State, applied: Option<LogId>, membership: StoredMembershipOf<Types>) -> Self {
        let history = History::after(state.revision);
        Self { state, applied, membership: membership.into(), history, applied_bytes: 0, stamped: None }
    }

    /// Returns the stamp that the leader of `term` puts on an entry at `now` (R4): the log time after its first entry
    /// of the term, plus the time since it applied that entry. Until then, the clock stands still.
    ///
    /// Counting from the newest stamp would lose the latency of every commit. Under load, log time would fall far
    /// behind, and leases would last much longer than their duration.
    pub fn clock(&self, term: u64, now: Duration) -> LogTime {
        match self.stamped {
            Some((stamped, at, time)) if stamped == term => time.after(now.saturating_sub(at)).max(self.state.time),
            _ => self.state.time,
        }
    }

    /// Whether a stamp of `term` has been applied, which starts that leader's clock.
    pub fn stamped_in(&self, term: u64) -> bool {
        self.stamped.is_some_and(|(stamped, ..)| stamped == term)
    }
}

/// The position of a snapshot in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SnapshotPosition {
    applied: Option<LogId>,
    membership: StoredMembershipOf<Types>,
}

/// The state machine of one node.
pub struct Machine {
    env: Env,
    view: View,
    shown: watch::Sender<View>,
    saved: Arc<DurableSnapshot>,
}

/// The newest durable snapshot. Readers do not wait for a snapshot that is being written.
#[derive(Default)]
struct DurableSnapshot {
    newest: Mutex<Option<Snapshot>>,
    /// Held while a snapshot is written, so that an older one never replaces a newer one.
    writing: tokio::sync::Mutex<()>,
}

impl DurableSnapshot {
    fn newest(&self) -> MutexGuard<'_, Option<Snapshot>> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes `snapshot` durably, unless an equal or newer one already exists.
    async fn replace(&self, env: &Env, snapshot: &Snapshot) -> io::Result<()> {
        let _alone = self.writing.lock().await;
        if self.newest().as_ref().is_some_and(|known| known.meta.last_log_id >= snapshot.meta.last_log_id) {
            return Ok(());
        }
        write(env, snapshot).await?;
        *self.newest() = Some(snapshot.clone());
        Ok(())
    }
}

/// Free space required for a new snapshot in addition to the size of the newest one, in bytes. It covers the growth
/// of the state, and of the log during the write.
pub const SNAPSHOT_MARGIN: u64 = 4 << 20;
/// Time-out for checking the free space.
const SPACE_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

impl Machine {
    /// Loads the state from the newest durable snapshot, or starts empty if there is none.
    ///
    /// # Errors
    /// The snapshot is unreadable or damaged. Nothing is modified.
    pub fn open(env: Env) -> io::Result<Self> {
        let found = env.disk.read_snapshot()?.map(|mut source| View::read(&mut source)).transpose()?;
        let saved =
            DurableSnapshot { newest: Mutex::new(found.as_ref().map(snapshot_of)), ..DurableSnapshot::default() };
        let view = found.unwrap_or_default();
        let (shown, _) = watch::channel(view.clone());
        Ok(Self { env, view, shown, saved: Arc::new(saved) })
    }

    /// Subscribes to the newest state.
    pub fn watch(&self) -> watch::Receiver<View> {
        self.shown.subscribe()
    }

    fn show(&self) {
        self.shown.send_replace(self.view.clone());
    }
}

/// Stops the node if the cluster's level is higher than this program supports.
fn check_level(level: Level) -> io::Result<()> {
    if level <= Level::NEWEST {
        return Ok(());
    }
    let newest = Level::NEWEST;
    let message = format!(
        "the cluster is at level {level}, but this cairnd supports at most {newest}: install a newer release"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// Converts a decoding error into one that stops the node.
fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the metadata snapshot cannot be used: {error}"))
}

/// Reports a truncated file as damage. Other errors say nothing about the contents and are passed on.
fn cut_off(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof { damaged("it is truncated") } else { error }
}

fn read_place(source: &mut dyn io::Read) -> io::Result<SnapshotPosition> {
    let mut bytes = vec![0; record::HEADER_BYTES];
    source.read_exact(&mut bytes).map_err(cut_off)?;
    let header = bytes.first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    let length = record::body_len(PLACE_KIND, header).map_err(damaged)?;
    bytes.resize(record::HEADER_BYTES + length, 0);
    source.read_exact(bytes.get_mut(record::HEADER_BYTES..).unwrap_or_default()).map_err(cut_off)?;
    Ok(record::decode(PLACE_KIND, &bytes).map_err(damaged)?.0)
}

fn snapshot_of(view: &View) -> Snapshot {
    let meta = SnapshotMetaOf::<Types> { last_log_id: view.applied, last_membership: (*view.membership).clone() };
    Snapshot { meta, snapshot: view.state.clone() }
}

/// Whether the disk has space for another snapshot in addition to the newest one.
async fn has_room(env: &Env) -> bool {
    let fits = |disk: &Disk| Ok(disk.space()?.free >= disk.snapshot_bytes()?.saturating_add(SNAPSHOT_MARGIN));
    // No entries are applied during this check. If the disk is slow to reply, attempt the write anyway.
    !matches!(env.timeout(SPACE_CHECK_TIMEOUT, env.on_disk(fits)).await, Some(Ok(false)))
}

/// Writes a snapshot durably, on a thread.
async fn write(env: &Env, snapshot: &Snapshot) -> io::Result<()> {
    let place =
        SnapshotPosition { applied: snapshot.meta.last_log_id, membership: snapshot.meta.last_membership.clone() };
    let state = snapshot.snapshot.clone();
    env.on_disk(move |disk| {
        let mut failed = None;
        let first = std::iter::once(record::encode(PLACE_KIND, &place));
        let mut records = first.chain(state.records()).map_while(|record| match record {
            Ok(bytes) => Some(bytes),
            Err(e) => {
                failed = Some(damaged(e));
                None
            }
        });
        let written = disk.write_snapshot(&mut records);
        drop(records);
        failed.map_or(written, Err)
    })
    .await
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = State;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        Ok((self.view.applied, (*self.view.membership).clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut answers = Vec::new();
        crash_point!("apply.begin");
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry.log_id();
            let at = Position { term: id.committed_leader_id().term, index: id.index() };
            let reply = match entry.payload {
                EntryPayload::Normal(app) => {
                    self.view.applied_bytes += record::bincode_options().serialized_size(&app).unwrap_or_default();
                    let before = Watched::of(&self.view.state);
                    let reply = self.view.state.apply(at, &app.0);
                    if let Err(rejection) = &reply {
                        tracing::debug!(index = at.index, ?rejection, "an entry was rejected");
                    }
                    self.view.history.record(&before, &self.view.state, app.0.at);
                    check_level(self.view.state.level)?;
                    if app.0.stamp.term == at.term && !self.view.stamped_in(at.term) {
                        self.view.stamped = Some((at.term, self.env.clock.now(), self.view.state.time));
                    }
                    Some(reply)
                }
                EntryPayload::Membership(membership) => {
                    self.view.state.skip(at);
                    self.view.membership = StoredMembershipOf::<Types>::new(Some(id), membership).into();
                    None
                }
                EntryPayload::Blank => {
                    self.view.state.skip(at);
                    None
                }
            };
            self.view.applied = Some(id);
            if let Some(responder) = responder {
                answers.push((responder, reply));
            }
        }
        crash_point!("apply.done");
        // Publish before replying, so that a caller who has the reply also sees its effect on this node.
        self.show();
        crash_point!("apply.shown");
        for (responder, reply) in answers {
            crash_point!("reply.begin");
            responder.send(AppReply(reply));
            crash_point!("reply.done");
        }
        Ok(())
    }

    /// Skips the snapshot on a full disk: a failed write would stop the node, and the log holds the same data. Raft
    /// retries some entries later.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !force && !has_room(&self.env).await {
            tracing::warn!("no space for another metadata snapshot; keeping the log instead");
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { env: self.env.clone(), saved: self.saved.clone(), snapshot: snapshot_of(&self.view) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, snapshot: State) -> io::Result<()> {
        let snapshot = Snapshot { meta: meta.clone(), snapshot };
        crash_point!("snapshot.install");
        self.saved.replace(&self.env, &snapshot).await?;
        crash_point!("snapshot.installed");
        self.view = View::restored(snapshot.snapshot, meta.last_log_id, meta.last_membership.clone());
        self.show();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.saved.newest().clone())
    }
}

/// Writes one snapshot while further entries are applied.
pub struct Builder {
    env: Env,
    saved: Arc<DurableSnapshot>,
    snapshot: Snapshot,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        crash_point!("snapshot.begin");
        if let Err(error) = self.saved.replace(&self.env, &self.snapshot).await {
            tracing::warn!(%error, "cannot write a metadata snapshot");
            if error.kind() != io::ErrorKind::StorageFull && !is_transient(&error) {
                return Err(error);
            }
            // Out of space or descriptors. Raft ignores a snapshot that is empty or no newer than the last one, and
            // retries some entries later.
            let newest = self.saved.newest().clone();
            return Ok(newest.unwrap_or_else(|| snapshot_of(&View::default())));
        }
        crash_point!("snapshot.done");
        Ok(self.snapshot.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cairn_store::id::Incarnation;
    use openraft::Membership;
    use openraft::type_config::alias::CommittedLeaderIdOf;
    use uuid::Uuid;

    use super::*;
    use crate::raft::types::Peer;

    /// Returns a view at log time `time`. `stamped` is a term and the local time, in milliseconds, at which its first
    /// stamp was applied at log time 400.
    fn view(time: u64, stamped: Option<(u64, u64)>) -> View {
        let mut view = View::default();
        view.state.time = LogTime(time);
        view.stamped = stamped.map(|(term, at)| (term, Duration::from_millis(at), LogTime(400)));
        view
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: CommittedLeaderIdOf::<Types>::new(term), index }
    }

    #[test]
    fn only_ids_that_conflict_with_applied_entries_count_as_replacing() {
        let mut view = View::default();
        assert!(!view.is_replaced_by(&id(9, 0)), "nothing was applied");
        view.applied = Some(id(2, 15));
        for fits in [id(1, 3), id(2, 15), id(2, 16), id(3, 16)] {
            assert!(!view.is_replaced_by(&fits), "{fits}");
        }
        for other in [id(3, 15), id(3, 12), id(1, 15)] {
            assert!(view.is_replaced_by(&other), "{other}");
        }
    }

    /// The state's records, which follow this one, have a fixture in `cairn-store`. `UPDATE_FIXTURE=1` rewrites the
    /// fixture. Use it only for a format that has not been released.
    #[test]
    #[allow(clippy::disallowed_methods, reason = "a fixture")]
    fn snapshot_position_matches_its_fixture() {
        let peer = |number: u128| Peer {
            rpc: format!("n{number}:7420"),
            data: format!("n{number}:7421"),
            incarnation: Some(Incarnation(Uuid::from_u128(number))),
        };
        let nodes = BTreeMap::from([(1, peer(1)), (2, peer(2)), (300, peer(3))]);
        let voters = [[1, 2].into(), [1, 300].into()];
        let membership = Membership::new(voters.to_vec(), nodes).unwrap();
        let membership = StoredMembershipOf::<Types>::new(Some(id(2, 5)), membership);
        let places = [
            SnapshotPosition { applied: None, membership: Default::default() },
            SnapshotPosition { applied: Some(id(3, 700)), membership },
        ];
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/snapshot-place-v1.bin");
        let written: Vec<u8> = places.iter().flat_map(|place| record::encode(PLACE_KIND, place).unwrap()).collect();
        if std::env::var_os("UPDATE_FIXTURE").is_some() {
            std::fs::write(path, &written).unwrap();
        }
        let kept = std::fs::read(path).unwrap();
        let mut rest = kept.as_slice();
        for place in places {
            let read = read_place(&mut rest).unwrap();
            assert_eq!((read.applied, read.membership), (place.applied, place.membership));
        }
        assert!(rest.is_empty() && kept == written, "the on-disk format changed: add a new version");
    }

    #[test]
    fn a_leaders_clock_stands_still_before_its_own_first_entry() {
        let now = Duration::from_millis(9_000);
        assert_eq!(view(500, None).clock(3, now), LogTime(500));
        // The stamp of an earlier leader says nothing about how much time has passed.
        assert_eq!(view(500, Some((2, 1_000))).clock(3, now), LogTime(500));
        assert!(!view(500, Some((2, 1_000))).stamped_in(3));
    }

    #[test]
    fn a_leaders_clock_runs_from_its_terms_first_stamp() {
        let view = view(500, Some((3, 1_000)));
        assert_eq!(view.clock(3, Duration::from_millis(1_000)), LogTime(500));
        assert_eq!(view.clock(3, Duration::from_millis(1_750)), LogTime(1_150));
        // The env's clock is monotonic, but log time would not decrease even if it were not.
        assert_eq!(view.clock(3, Duration::from_millis(10)), LogTime(500));
    }
}
