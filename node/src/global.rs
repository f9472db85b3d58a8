//! This node's access to global storage.
//!
//! - [`mark`]: identifies the global storage at the configured address;
//! - [`upload`]: uploads a local copy; `retries`: decides when a failed upload is repeated;
//! - `schedule`: the background uploads that have to wait;
//! - [`history`]: the requests of a history, which stores patches instead of whole versions;
//! - `lookups`: the versions that only a history has; `backups`: the stored backups of the metadata;
//! - [`salvage`]: reads what a former cluster left in global storage; `holds`: keeps that cluster from deleting it.
//!
//! The order of writes is bytes, block table, manifest, and only then the entry in the Raft log. Only requests that
//! ask for global storage wait for it.

pub(crate) mod backups;
pub mod history;
pub(crate) mod holds;
pub(crate) mod lookups;
pub mod mark;
mod retries;
pub mod salvage;
mod schedule;
pub mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_store::archive::ObjectReceipt;
use cairn_store::archive::key::{Part, Stem};
use cairn_store::id::{CopyId, NodeId, SegmentId, TierId};
use cairn_store::meta::{Command, Finding, Rejection, State};
use cairn_store::node::Role;
use cairn_store::segment::Version;
use cairn_store::time::LogTime;
use tokio::sync::{Notify, Semaphore, watch};

use crate::cluster::Cluster;
use crate::env::{Env, ObjectError, Objects};
use crate::raft::rpc::GlobalReport;
use crate::storage::{RENEW_BEFORE, Storage};
use crate::support::limits::Limits;
use crate::support::metrics::Metrics;
use lookups::Lookups;
use retries::Retries;

/// Limit on concurrent foreground uploads, and on concurrent downloads. Each transfer holds several parts of
/// [`crate::env::PART_BYTES`] in memory.
const TRANSFERS_MAX: usize = 4;
/// Time that a request waits for the first check of global storage after the node has started.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of upload attempts that are remembered.
const ATTEMPTS_MAX: usize = 1024;
/// Time without progress after which a request to the object store fails, including its internal retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Reason why an operation on global storage failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GlobalError {
    /// Global storage is unreachable.
    #[error("{0}")]
    Unreached(String),
    /// The object store returned an error.
    #[error("{0}")]
    Store(#[from] ObjectError),
    /// The object store did not reply in time.
    #[error("the request timed out")]
    Silent,
    /// The local copy is corrupt or missing.
    #[error("the local copy is unusable: {0}")]
    Copy(String),
    /// The stored object differs from the uploaded data.
    #[error("the stored object differs from the uploaded data")]
    Differs,
    /// The object store has disappeared or been replaced.
    #[error("the object store has disappeared or been replaced")]
    Changed,
    /// This node has no global storage configured.
    #[error("this node has no global storage")]
    Absent,
    /// The cluster rejected the object.
    #[error("the cluster rejected the object: {0}")]
    Rejected(Rejection),
    /// A request to the cluster failed.
    #[error("{}", .0.message)]
    Cluster(Error),
}

/// The parts of an object that exist in global storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredParts {
    /// Size of the data, in bytes. `None` if the data is missing.
    pub bytes: Option<u64>,
    /// Whether the block table exists.
    pub table: bool,
    /// Whether the manifest exists.
    pub manifest: bool,
}

impl StoredParts {
    /// Records that `part` exists.
    pub fn add(&mut self, part: Part, size: u64) {
        match part {
            Part::Bytes => self.bytes = Some(size),
            Part::Table => self.table = true,
            Part::Manifest => self.manifest = true,
        }
    }
}

/// The result of checking the configured global storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// No check has finished yet.
    Nothing,
    /// The global storage with this id is usable.
    Writable(TierId),
    /// The global storage with this id is read-only, for the given reason.
    Readable(TierId, String),
    /// The check failed with the given error.
    Failure(String),
}

/// One node's handle to global storage, and the state of its uploads.
pub struct GlobalStorage {
    env: Env,
    limits: Limits,
    metrics: Metrics,
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    objects: Option<Arc<dyn Objects>>,
    found: watch::Sender<CheckResult>,
    inner: Mutex<UploadTable>,
    pub(crate) lookups: Lookups,
    /// Permits for background uploads.
    pub background_uploads: Arc<Semaphore>,
    /// Permits for uploads that a request is waiting for.
    pub foreground_uploads: Semaphore,
    /// Permits for downloads.
    pub recalls: Semaphore,
    /// Notified when a background upload has ended.
    pub ended: Notify,
    /// Notified when an operation has failed and global storage should be checked again.
    pub recheck: Notify,
}

#[derive(Default)]
struct UploadTable {
    attempts: BTreeMap<CopyId, UploadAttempt>,
    busy: BTreeSet<(SegmentId, Version)>,
    retries: Retries,
    last_failure: Option<String>,
    /// Whether the last write failed.
    write_failed: bool,
    /// Number of versions that this node's last sweep found in global storage, but not in the cluster's history.
    unknown_commits: usize,
    /// Number of damaged versions that the last [`salvage`] has left out.
    skipped_versions: u64,
    /// Number of other clusters that had data in global storage when this node first reached it.
    other_clusters: Option<u64>,
    /// Number of waits for the pending uploads.
    finishers: usize,
}

/// One attempt to upload a copy.
#[derive(Clone, Copy, Debug)]
struct UploadAttempt {
    object: CopyId,
    tier: TierId,
    begun: LogTime,
    /// Log time until which the object may become referenced. It is fixed before the object becomes visible, and a
    /// resumed upload does not extend it (R1).
    until: Option<LogTime>,
    /// Set once the upload is complete.
    receipt: Option<ObjectReceipt>,
}

impl GlobalStorage {
    /// Creates the handle without checking global storage.
    pub fn new(env: Env, limits: Limits, metrics: Metrics, cluster: Arc<Cluster>, storage: Arc<Storage>) -> Self {
        let (found, inner) = (watch::channel(CheckResult::Nothing).0, Mutex::default());
        Self {
            foreground_uploads: Semaphore::new(TRANSFERS_MAX),
            recalls: Semaphore::new(TRANSFERS_MAX),
            objects: env.objects.clone(),
            lookups: Lookups::new(limits.layout),
            env,
            limits,
            metrics,
            cluster,
            storage,
            found,
            inner,
            background_uploads: Arc::new(Semaphore::new(limits.archive_transfers)),
            ended: Notify::new(),
            recheck: Notify::new(),
        }
    }

    /// Returns the configured object store. `None` if this node has none.
    pub fn objects(&self) -> Option<Arc<dyn Objects>> {
        self.objects.clone()
    }

    /// Returns whether this node uploads plain objects.
    pub(crate) fn has_objects(&self) -> bool {
        self.limits.layout.has_objects()
    }

    /// Returns the result of the last check.
    pub fn found(&self) -> CheckResult {
        self.found.borrow().clone()
    }

    /// Waits a limited time for the first check of global storage, if this node has any.
    pub async fn wait_for_first_check(&self) {
        let mut found = self.found.subscribe();
        if self.objects.is_some() {
            // After a time-out, global storage counts as not found.
            let _ =
                self.env.timeout(FIRST_CHECK_TIMEOUT, found.wait_for(|found| *found != CheckResult::Nothing)).await;
        }
    }

    /// Records the result of a check.
    pub fn set(&self, found: CheckResult) {
        if matches!(found, CheckResult::Writable(_)) {
            // Retry immediately the uploads that failed during the outage.
            self.lock().retries = Retries::default();
            self.ended.notify_one();
        }
        self.found.send_replace(found);
    }

    /// Returns this node's global storage for writing.
    ///
    /// # Errors
    /// Global storage is not configured, unreachable or read-only.
    pub fn reached(&self) -> Result<(Arc<dyn Objects>, TierId), GlobalError> {
        if let CheckResult::Readable(_, why) = self.found() {
            return Err(GlobalError::Unreached(format!("this node cannot write to its global storage: {why}")));
        }
        self.readable()
    }

    /// Returns this node's global storage for reading.
    ///
    /// # Errors
    /// Global storage is not configured or unreachable.
    pub fn readable(&self) -> Result<(Arc<dyn Objects>, TierId), GlobalError> {
        let Some(objects) = self.objects() else {
            return Err(GlobalError::Absent);
        };
        match self.found() {
            CheckResult::Writable(tier) | CheckResult::Readable(tier, _) => Ok((objects, tier)),
            CheckResult::Nothing => {
                Err(GlobalError::Unreached("this node has not reached its global storage yet".into()))
            }
            CheckResult::Failure(why) => {
                Err(GlobalError::Unreached(format!("this node cannot reach its global storage: {why}")))
            }
        }
    }

    /// Returns the most recent error. `None` if an operation has succeeded since.
    pub fn last_failure(&self) -> Option<String> {
        match self.found() {
            CheckResult::Failure(why) => Some(why),
            CheckResult::Readable(_, why) => Some(format!("writing failed: {why}")),
            CheckResult::Nothing | CheckResult::Writable(_) => self.lock().last_failure.clone(),
        }
    }

    /// Marks a version as being uploaded. `None` if it already is.
    pub fn begin(self: &Arc<Self>, segment: SegmentId, version: Version) -> Option<RunningUpload> {
        let new = self.lock().busy.insert((segment, version));
        new.then(|| RunningUpload { global: self.clone(), key: (segment, version) })
    }

    /// Records the result of a background upload, and starts the back-off if it failed.
    pub fn record_background_upload(
        &self,
        segment: SegmentId,
        version: Version,
        ended: Result<(), &GlobalError>,
        now: Duration,
    ) {
        self.record_upload(ended);
        let is_overtaken = self.cluster.now().state.version(segment, version).is_none();
        self.lock().retries.record((segment, version), ended.is_err(), is_overtaken, now);
    }

    /// Returns whether this node's last uploads of a segment have failed or were overtaken by retention.
    pub(crate) fn needs_record(&self, segment: SegmentId) -> bool {
        self.lock().retries.needs_record(segment)
    }

    pub(crate) fn other_clusters(&self) -> Option<u64> {
        self.lock().other_clusters
    }

    pub(crate) fn skipped_versions(&self) -> u64 {
        self.lock().skipped_versions
    }

    pub(crate) fn set_unknown_commits(&self, count: usize) {
        self.lock().unknown_commits = count;
    }

    /// Returns the reason why this node's sweeps delete nothing, if any.
    pub(crate) fn sweep_problem(&self) -> Option<String> {
        let count = self.lock().unknown_commits;
        (count > 0).then(|| format!("global storage has {count} versions that the cluster has lost, so it is not swept: see docs/global-storage.md#roll-back-all-machines"))
    }

    /// Records the result of an upload without a back-off. A waiting caller decides for itself whether to retry.
    pub fn record_upload(&self, ended: Result<(), &GlobalError>) {
        let mut inner = self.lock();
        inner.write_failed = ended.is_err();
        inner.last_failure = ended.err().map(ToString::to_string);
        if ended.is_err() {
            self.recheck.notify_one();
        }
    }

    /// Returns whether a write has failed and none has succeeded since.
    pub fn last_write_failed(&self) -> bool {
        self.lock().write_failed
    }

    /// Records a successful write.
    pub fn wrote(&self) {
        self.lock().write_failed = false;
    }

    /// Returns the current upload attempt for `copy`, or starts a new one. An attempt whose receipt is about to
    /// expire is dropped, because its object may be swept as orphaned.
    fn attempt(&self, copy: CopyId, tier: TierId) -> UploadAttempt {
        let time = self.cluster.now().state.time;
        let mut inner = self.lock();
        // An object is invisible until it is complete, so it cannot expire before then.
        let lasts = |attempt: &UploadAttempt| attempt.until.is_none_or(|until| until > time.after(RENEW_BEFORE));
        inner.attempts.retain(|_, attempt| lasts(attempt));
        if let Some(attempt) = inner.attempts.get(&copy).filter(|attempt| attempt.tier == tier) {
            return *attempt;
        }
        if inner.attempts.len() >= ATTEMPTS_MAX
            && let Some(oldest) = inner.attempts.iter().min_by_key(|(_, attempt)| attempt.begun).map(|(id, _)| *id)
        {
            inner.attempts.remove(&oldest);
        }
        let attempt = UploadAttempt { object: self.env.copy_id(), tier, begun: time, until: None, receipt: None };
        inner.attempts.insert(copy, attempt);
        attempt
    }

    /// Fixes and returns the expiry of an object's receipt, just before the object becomes visible.
    fn appears(&self, copy: CopyId, until: LogTime) -> LogTime {
        match self.lock().attempts.get_mut(&copy) {
            Some(attempt) => *attempt.until.get_or_insert(until),
            None => until,
        }
    }

    fn arrived(&self, copy: CopyId, receipt: ObjectReceipt) {
        if let Some(attempt) = self.lock().attempts.get_mut(&copy) {
            attempt.receipt = Some(receipt);
        }
    }

    /// Forgets the attempt that created `object`, so that the next upload creates a new object.
    pub(crate) fn spent(&self, object: CopyId) {
        self.lock().attempts.retain(|_, attempt| attempt.object != object);
    }

    /// Whether a member can write to the global storage that the cluster uses.
    pub(crate) fn is_writable_by(&self, state: &State, node: NodeId) -> bool {
        let reached = match node == self.cluster.me() {
            true => self.reached().ok().map(|(_, tier)| tier),
            false => state.tiers.get(&node).and_then(|reach| reach.tier()),
        };
        reached.is_some() && (reached == state.tier() || state.tier().is_none())
    }

    /// Whether this node is responsible for sweeping global storage and for metadata backups.
    ///
    /// The first live member that can write is responsible, with storage-only nodes preferred. If none can write, all
    /// that can read are: full storage must still be swept, and some of them may lack permission to delete. Two
    /// responsible nodes at the same time are harmless.
    pub(crate) fn is_keeper(&self) -> bool {
        let state = self.cluster.now().state;
        let tier = state.tier();
        if tier.is_none() || self.readable().ok().map(|(_, tier)| tier) != tier {
            return false;
        }
        let writes = |id| state.tiers.get(&id).is_some_and(|reach| reach.tier() == tier);
        let able = state.members.values().filter(|member| member.up && writes(member.id));
        let first = able.min_by_key(|member| (member.profile.role == Role::Executor, member.id));
        first.is_none_or(|member| member.id == self.cluster.me())
    }

    /// Returns this node's report on its global storage.
    pub fn status(&self) -> GlobalReport {
        let failure = self.last_failure().or_else(|| self.sweep_problem());
        GlobalReport { address: self.objects().map(|objects| objects.address()), failure }
    }

    /// Reports a corrupt or missing object to the cluster. Gives up after the idle time-out.
    pub async fn lose_object(&self, stem: &Stem, finding: Finding) {
        let Stem { segment, version, object, .. } = *stem;
        tracing::warn!(key = %stem.key(Part::Bytes), ?finding, "an object in global storage is corrupt or missing");
        if finding == Finding::Corrupt {
            self.metrics.checksum_failures.inc();
        }
        let command = Command::LoseObject { segment, version, object, finding };
        // If the report fails, the next check finds the problem again.
        let _ = self.cluster.propose(command, self.env.clock.now() + self.limits.idle).await;
    }

    fn lock(&self) -> MutexGuard<'_, UploadTable> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Marks a version as being uploaded until it is dropped.
pub struct RunningUpload {
    global: Arc<GlobalStorage>,
    key: (SegmentId, Version),
}

impl Drop for RunningUpload {
    fn drop(&mut self) {
        self.global.lock().busy.remove(&self.key);
    }
}

/// Whether the object store is reachable and still has the id `tier`.
pub(crate) async fn is_there(global: &GlobalStorage, objects: &dyn Objects, tier: TierId) -> bool {
    mark::find(global, objects).await.is_ok_and(|found| found == tier)
}

/// Whether an object is missing although the object store is present. An intermittent store does not count.
pub(crate) async fn is_missing(global: &GlobalStorage, objects: &dyn Objects, tier: TierId, key: &str) -> bool {
    // Check the mark before and after, to show that the store was present in between.
    is_there(global, objects, tier).await
        && matches!(call(&global.env, objects.size(key)).await, Err(GlobalError::Store(ObjectError::Missing)))
        && is_there(global, objects, tier).await
}

/// Awaits requests to the object store. Returns `None` after `limit` without progress.
pub(crate) async fn unless_stalled<T>(env: &Env, limit: Duration, requests: impl Future<Output = T>) -> Option<T> {
    match &env.objects {
        Some(objects) => objects.unless_stalled(&*env.clock, limit, requests).await,
        None => env.timeout(limit, requests).await,
    }
}

/// Awaits a request to the object store, with a time-out.
pub(crate) async fn call<T>(
    env: &Env,
    asked: impl Future<Output = Result<T, ObjectError>>,
) -> Result<T, GlobalError> {
    unless_stalled(env, CALL_TIMEOUT, asked).await.ok_or(GlobalError::Silent)?.map_err(GlobalError::Store)
}

impl GlobalError {
    /// Returns the error for a save that failed before its commit while waiting for global storage.
    pub fn not_reached(&self, name: &cairn_store::name::Name) -> Error {
        let message = format!(
            "durability not reached: {name} could not be uploaded to global storage: {self}; nothing was committed"
        );
        let hint = "see `cairn global status`, or save without --ack global";
        Error::new(Code::Durability, message).hint(hint)
    }
}
