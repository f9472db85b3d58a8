//! Jobs: work that outlives the call that started it. A call joins a job by its request id and replies within a
//! bounded time, with the result or the progress.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Outcome, POLL, Progress};
use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use tokio::sync::{Notify, watch};

use crate::env::Env;

/// Maximum number of concurrent jobs. Further requests are refused.
const RUNNING_MAX: usize = 4096;
/// Maximum number of finished jobs whose results are kept for retried calls.
const ENDED_MAX: usize = 1024;
/// Longest time for which an error that is not kept waits for the caller's next poll.
const POLL_GAP_MAX: Duration = Duration::from_secs(1);

/// The progress of a job. The job writes it and calls read it.
#[derive(Debug, Default)]
pub struct Meter {
    done: AtomicU64,
    /// The part of `done` that this node did not have to transfer.
    skipped: AtomicU64,
    ticks: AtomicU64,
    total: AtomicU64,
    is_queued: AtomicBool,
    /// The parent meter, which also counts all progress of this one.
    parent: Option<Arc<Meter>>,
}

/// Interval at which waiting is reported as progress.
const TICK: Duration = Duration::from_secs(1);
/// Maximum number of ticks for one operation, so that a hung disk stops counting as progress.
const TICKS_MAX: u64 = 600;
/// Bytes that the slowest working disk copies in one tick.
const BYTES_PER_TICK_MIN: u64 = 4 << 20;

impl Meter {
    /// Returns a child meter for a part of the work.
    pub fn part(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self { parent: Some(self.clone()), ..Self::default() })
    }

    /// Records `bytes` more transferred bytes.
    pub fn add(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        self.parent.iter().for_each(|parent| parent.add(bytes));
    }

    /// Records that the first `bytes` are done, including any that this node did not transfer.
    pub fn reach(&self, bytes: u64) {
        self.skip(bytes.saturating_sub(self.done()));
    }

    fn skip(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
        self.skipped.fetch_add(bytes, Ordering::Relaxed);
        self.parent.iter().for_each(|parent| parent.skip(bytes));
    }

    /// Records progress other than transferred bytes, so that callers keep waiting.
    pub fn tick(&self, steps: u64) {
        self.ticks.fetch_add(steps, Ordering::Relaxed);
        self.parent.iter().for_each(|parent| parent.tick(steps));
    }

    /// Awaits work that transfers no bytes, such as an fsync, and reports progress for a limited time.
    pub fn while_ticking<T>(&self, env: &Env, work: impl Future<Output = T>) -> impl Future<Output = T> {
        self.while_copying(env, 0, work)
    }

    /// Awaits work that may have to copy `bytes` on the disk, and reports progress for as long as a slow disk needs.
    pub async fn while_copying<T>(&self, env: &Env, bytes: u64, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        for _ in 0..TICKS_MAX + bytes / BYTES_PER_TICK_MIN {
            if let Some(done) = env.timeout(TICK, work.as_mut()).await {
                return done;
            }
            self.tick(1);
        }
        work.await
    }

    /// Awaits a permit or similar, and reports progress without a time limit: the work ahead in the queue is bounded.
    pub async fn while_queued<T>(&self, env: &Env, queued: impl Future<Output = T>) -> T {
        let mut queued = std::pin::pin!(queued);
        self.is_queued.store(true, Ordering::Relaxed);
        loop {
            if let Some(done) = env.timeout(TICK, queued.as_mut()).await {
                self.is_queued.store(false, Ordering::Relaxed);
                return done;
            }
            self.tick(1);
        }
    }

    /// Returns whether the work waits in [`Meter::while_queued`].
    pub fn is_queued(&self) -> bool {
        self.is_queued.load(Ordering::Relaxed)
    }

    /// Sets the total number of bytes to transfer.
    pub fn expect(&self, total: u64) {
        self.total.store(total, Ordering::Relaxed);
    }

    pub(crate) fn progress<T>(&self) -> Progress<T> {
        let (done, ticks) = (self.done(), self.ticks.load(Ordering::Relaxed));
        Progress::Running { done, total: self.total.load(Ordering::Relaxed), steps: done.saturating_add(ticks) }
    }

    /// Returns the number of bytes that this node has transferred.
    pub fn transferred(&self) -> u64 {
        let skipped = self.skipped.load(Ordering::Relaxed);
        self.done().saturating_sub(skipped)
    }

    /// Returns the number of steps that [`Meter::tick`] has recorded.
    pub fn ticks(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that are done.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }
}

/// Jobs of one kind.
pub struct Jobs<T> {
    known: Mutex<JobTable<T>>,
}

struct JobTable<T> {
    jobs: BTreeMap<RequestId, Job<T>>,
    ended: VecDeque<RequestId>,
}

#[derive(Clone)]
struct Job<T> {
    /// Digest of the request. A different request with the same id is refused.
    fingerprint: Digest,
    meter: Arc<Meter>,
    result: watch::Receiver<Option<Result<T, Error>>>,
    /// Notified by each call that receives the result.
    received: Arc<Notify>,
}

impl<T> Default for Jobs<T> {
    fn default() -> Self {
        Self { known: Mutex::new(JobTable { jobs: BTreeMap::new(), ended: VecDeque::new() }) }
    }
}

impl<T: Clone + Send + Sync + 'static> Jobs<T> {
    /// Starts the job, or joins the one with the same id, and waits at most [`POLL`] for its result.
    ///
    /// The most recent results are kept for retried calls.
    pub async fn run<F>(
        self: &Arc<Self>,
        env: &Env,
        id: RequestId,
        fingerprint: String,
        begin: impl FnOnce(Arc<Meter>) -> F,
    ) -> Result<Progress<T>, Error>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let Job { meter, mut result, received, .. } = self.join_or_begin(env, id, fingerprint, begin)?;
        let waited = env.timeout(POLL, result.wait_for(Option::is_some)).await;
        match waited {
            None => Ok(meter.progress()),
            Some(Ok(ended)) => match ended.clone().inspect(|_| received.notify_one()) {
                Some(result) => result.map(Progress::Done),
                None => Err(Error::unavailable("the job ended without a result").unknown()),
            },
            Some(Err(_)) => Err(Error::unavailable("the node is stopping").unknown()),
        }
    }

    fn join_or_begin<F>(
        self: &Arc<Self>,
        env: &Env,
        id: RequestId,
        fingerprint: String,
        begin: impl FnOnce(Arc<Meter>) -> F,
    ) -> Result<Job<T>, Error>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let fingerprint = Digest::of(fingerprint.as_bytes());
        let mut known = self.lock();
        if let Some(job) = known.jobs.get(&id) {
            if job.fingerprint != fingerprint {
                return Err(Error::new(Code::Conflict, "this request id was already used for a different request")
                    .hint("use a new --request-id"));
            }
            return Ok(job.clone());
        }
        if known.jobs.len() - known.ended.len() >= RUNNING_MAX {
            let message = format!("this node has reached its limit of {RUNNING_MAX} concurrent requests");
            return Err(Error::unavailable(message).hint("try again later"));
        }
        let (sender, result) = watch::channel(None);
        let job = Job { fingerprint, meter: Arc::default(), result, received: Arc::default() };
        known.jobs.insert(id, job.clone());
        drop(known);
        let mut end = End { jobs: self.clone(), id, retry: true };
        // Boxed, or the task would hold it twice.
        let work = Box::pin(begin(job.meter.clone()));
        let (timer, received) = (env.clone(), job.received.clone());
        env.spawn(async move {
            let ended = work.await;
            // A retry may resolve an unknown outcome. For a save with an unusable file, the cluster knows whether the
            // save is settled, which is more reliable than a cached error about a file that may have been replaced.
            let may_retry = |e: &Error| e.retryable || e.code == Code::Invalid || e.outcome == Outcome::Unknown;
            end.retry = ended.as_ref().is_err_and(may_retry);
            // A second run would report that the request was refused before, and no longer why.
            let must_be_received = end.retry && ended.as_ref().is_err_and(|error| !error.retryable);
            sender.send_replace(Some(ended));
            if must_be_received {
                timer.timeout(POLL_GAP_MAX, received.notified()).await;
            }
            drop(end);
        });
        Ok(job)
    }

    /// Keeps the result of a finished job, or forgets the job if `retry` is set so that the request can run again.
    fn end(&self, id: RequestId, retry: bool) {
        let mut known = self.lock();
        if retry {
            known.jobs.remove(&id);
            return;
        }
        known.ended.push_back(id);
        if known.ended.len() > ENDED_MAX
            && let Some(oldest) = known.ended.pop_front()
        {
            known.jobs.remove(&oldest);
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, JobTable<T>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Ends a job when dropped. A job whose task panicked is forgotten instead of counting as running for ever.
struct End<T: Clone + Send + Sync + 'static> {
    jobs: Arc<Jobs<T>>,
    id: RequestId,
    retry: bool,
}

impl<T: Clone + Send + Sync + 'static> Drop for End<T> {
    fn drop(&mut self) {
        self.jobs.end(self.id, self.retry);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::AtomicUsize;

    use uuid::Uuid;

    use super::*;
    use crate::env::catalogue::SledCatalogue;
    use crate::env::real::{SocketNet, SystemClock, SystemRng, TokioSpawn};
    use cairn_store::disk::Disk;
    use cairn_store::id::Incarnation;

    fn env(folder: &std::path::Path) -> Env {
        Env {
            clock: Arc::new(SystemClock::default()),
            rng: Arc::new(SystemRng::default()),
            spawn: Arc::new(TokioSpawn),
            net: Arc::new(SocketNet::default()),
            disk: Arc::new(Disk::create(folder, Incarnation(Uuid::nil())).unwrap()),
            catalogue: Arc::new(SledCatalogue::create(&folder.join("catalogue")).unwrap()),
            objects: None,
            boot_id: None,
        }
    }

    fn id(number: u128) -> RequestId {
        RequestId(Uuid::from_u128(number))
    }

    #[tokio::test(start_paused = true)]
    async fn copy_counts_as_progress_for_a_time_that_grows_with_its_size() {
        let folder = tempfile::tempdir().unwrap();
        let env = env(folder.path());
        for (bytes, seconds) in [(0, 600), (10 << 30, 3160)] {
            let meter = Meter::default();
            meter.while_copying(&env, bytes, env.clock.sleep(Duration::from_secs(3600))).await;
            assert_eq!(meter.ticks(), seconds);
        }
    }

    #[tokio::test]
    async fn repeated_requests_with_one_id_run_the_job_once() {
        let folder = tempfile::tempdir().unwrap();
        let (env, jobs, begun) =
            (env(folder.path()), Arc::new(Jobs::<u32>::default()), Arc::new(AtomicUsize::new(0)));
        let (go, gate) = tokio::sync::oneshot::channel::<()>();
        let mut gate = Some(gate);
        let mut begin = |meter: Arc<Meter>| {
            let (gate, begun) = (gate.take(), begun.clone());
            async move {
                begun.fetch_add(1, Ordering::Relaxed);
                meter.expect(10);
                meter.add(4);
                meter.tick(2);
                if let Some(gate) = gate {
                    gate.await.unwrap();
                }
                Ok(7)
            }
        };
        let running = jobs.run(&env, id(1), "save".into(), &mut begin).await;
        assert_eq!(running, Ok(Progress::Running { done: 4, total: 10, steps: 6 }));
        let other = jobs.run(&env, id(1), "another".into(), &mut begin).await;
        assert_eq!(other.map_err(|e| e.code), Err(Code::Conflict));
        go.send(()).unwrap();
        for _ in 0..2 {
            assert_eq!(jobs.run(&env, id(1), "save".into(), &mut begin).await, Ok(Progress::Done(7)));
        }
        assert_eq!(begun.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_between_two_polls_reaches_the_second() {
        let folder = tempfile::tempdir().unwrap();
        let (env, jobs) = (env(folder.path()), Arc::new(Jobs::<u32>::default()));
        let refuse = |_| {
            let clock = env.clock.clone();
            async move {
                clock.sleep(POLL + POLL_GAP_MAX / 4).await;
                Err(Error::new(Code::Invalid, "no file"))
            }
        };
        assert_matches!(jobs.run(&env, id(1), "save".into(), refuse).await, Ok(Progress::Running { .. }));
        env.clock.sleep(POLL_GAP_MAX / 2).await;
        assert_eq!(jobs.run(&env, id(1), "save".into(), refuse).await.map_err(|e| e.code), Err(Code::Invalid));
    }

    #[tokio::test]
    async fn transient_failure_is_retried_and_final_failure_is_cached() {
        let folder = tempfile::tempdir().unwrap();
        let (env, jobs, begun) =
            (env(folder.path()), Arc::new(Jobs::<u32>::default()), Arc::new(AtomicUsize::new(0)));
        for (number, error, runs) in [
            (1, Error::unavailable("busy"), 2),
            (2, Error::new(Code::Durability, "too few"), 1),
            (3, Error::new(Code::Invalid, "no file"), 2),
            (4, Error::new(Code::Conflict, "it may have happened").unknown(), 2),
        ] {
            begun.store(0, Ordering::Relaxed);
            for _ in 0..2 {
                let (error, begun) = (error.clone(), begun.clone());
                let begin = |_| async move {
                    begun.fetch_add(1, Ordering::Relaxed);
                    Err(error)
                };
                let ended = jobs.run(&env, id(number), "save".into(), begin).await;
                assert!(ended.is_err());
                // The job's task forgets the job after it has sent the result.
                tokio::task::yield_now().await;
            }
            assert_eq!(begun.load(Ordering::Relaxed), runs, "{error}");
        }
    }
}
