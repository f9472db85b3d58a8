//! The node's interface to the outside world. All access goes through these traits, so the simulation can run the
//! real node code.
//!
//! | interface | real | simulated |
//! |---|---|---|
//! | [`Clock`] | tokio's clock | turmoil's clock |
//! | [`Rng`], ids | the kernel's randomness | derived from a seed |
//! | [`Spawn`] | tokio's tasks and blocking threads | tasks; blocking work runs as a delayed task |
//! | [`Net`], [`Stream`] | TCP and Unix sockets, `sendfile` | turmoil's sockets, buffered copies |
//! | [`Disk`] | segment files on the real file system | segment files on an in-memory file system that loses unsynced data |
//! | [`Catalogue`], the index of copies | sled | in memory |
//! | [`Objects`] | an object store, if configured | an in-memory store with realistic failures |
//! | the Raft log | `raft-log` | an in-memory log that loses unflushed data |
//!
//! `clippy.toml` forbids direct access. The real implementations are in [`real`].

pub mod catalogue;
mod objects;
mod pace;
pub mod real;
mod seeded;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use cairn_store::id::CopyId;
use cairn_store::time::WallTime;
use futures::future::BoxFuture;
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

pub use cairn_store::disk::{Disk, ReadAt, SegmentWriter};

pub use crate::env::catalogue::Catalogue;
pub use objects::{Checkpoint, Listed, ObjectError, Objects, Observed, PART_BYTES, Tag, Upload};
pub use pace::Pace;
pub use seeded::seeded;

/// All external resources of a node.
#[derive(Clone)]
pub struct Env {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub rng: Arc<dyn Rng>,
    /// Tasks and threads.
    pub spawn: Arc<dyn Spawn>,
    /// Connections.
    pub net: Arc<dyn Net>,
    /// Segment files.
    pub disk: Arc<Disk>,
    /// Index of the copies on this node.
    pub catalogue: Arc<dyn Catalogue>,
    /// The object store behind global storage. `None` if the node has none.
    pub objects: Option<Arc<dyn Objects>>,
    /// The random id of the running kernel, which the containers of one host share. `None` if it is hidden.
    pub boot_id: Option<uuid::Uuid>,
}

type AnyResult = Box<dyn Any + Send>;

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Env")
    }
}

impl Env {
    /// Returns a new id, ordered by wall time (UUIDv7).
    pub fn uuid(&self) -> uuid::Uuid {
        let mut random = [0; 10];
        let (a, b) = (self.rng.next().to_le_bytes(), self.rng.next().to_le_bytes());
        for (to, from) in random.iter_mut().zip(a.into_iter().chain(b)) {
            *to = from;
        }
        uuid::Builder::from_unix_timestamp_millis(self.clock.wall().0, &random).into_uuid()
    }

    /// Returns an id for a new copy.
    pub fn copy_id(&self) -> CopyId {
        CopyId(self.uuid())
    }

    /// Runs `work` on the blocking pool and waits for its result. Within [`Env::alone`], no time-out can end that wait.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let result = self.start_blocking(Box::new(move || Box::new(work()))).await;
        match result.map(AnyResult::downcast) {
            Ok(Ok(result)) => Ok(*result),
            _ => Err(io::Error::other("the blocking work ended without a result")),
        }
    }

    /// Has no type parameter, so that the channel is compiled once instead of for each type of result.
    fn start_blocking(&self, work: Box<dyn FnOnce() -> AnyResult + Send>) -> oneshot::Receiver<AnyResult> {
        let (tx, rx) = oneshot::channel();
        self.spawn.blocking(Box::new(move || {
            // The caller may have been cancelled.
            let _ = tx.send(work());
        }));
        rx
    }

    /// Runs a task that may block between its awaits, and waits for its result. The task must not use the clock's
    /// timers.
    pub async fn dedicated<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (tx, rx) = oneshot::channel();
        self.spawn.dedicated(Box::pin(async move {
            // The caller may have been cancelled.
            let _ = tx.send(task.await);
        }));
        rx.await.map_err(|_| io::Error::other("the task ended without a result"))
    }

    /// Runs a task on a thread of its own, which also does the task's blocking work. After [`Stream::move_here`], a
    /// message then needs no other thread on its way to the disk and back. The task must start no other tasks, and ends
    /// when this future is dropped.
    pub async fn alone(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (mut running, ended) = oneshot::channel::<()>();
        self.spawn.alone(Box::pin(seeded(self.rng.next(), async move {
            tokio::select! {
                biased;
                () = running.closed() => {}
                () = task => {}
            }
        })));
        let _ = ended.await;
    }

    /// Runs `work` on the blocking pool with access to the segment files.
    pub async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.disk.clone();
        self.blocking(move || work(&disk)).await?
    }

    /// Starts a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn.task(Box::pin(seeded(self.rng.next(), task)));
    }

    /// Waits for about `span`, between two rounds of a periodic task. All such tasks wake up together, which costs an idle
    /// node much less than a timer for each.
    pub fn rest(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(aligned(self.clock.now(), span))
    }

    /// Works like [`Env::rest`], but ends once `event` has happened. Returns whether it has.
    pub async fn rest_unless(&self, span: Duration, event: impl Future) -> bool {
        self.timeout(aligned(self.clock.now(), span), event).await.is_some()
    }

    /// Returns the result of `work`, or `None` if it takes longer than `limit`.
    ///
    /// `work` is boxed because a future that awaits another future inline stores it twice, and request futures are
    /// moved several times before they run.
    pub fn timeout<T, F>(&self, limit: Duration, work: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        F: Future<Output = T>,
    {
        let (mut work, sleep) = (Box::pin(work), self.clock.sleep(limit));
        async move {
            tokio::select! {
                biased;
                value = &mut work => Some(value),
                () = sleep => None,
            }
        }
    }
}

/// Longest interval between the moments at which resting tasks wake up.
const REST_GRID_MAX: Duration = Duration::from_secs(1);

/// Returns the time from `now` to the shared moment that is nearest to the end of `span`. That is at least half of it.
fn aligned(now: Duration, span: Duration) -> Duration {
    let grid = span.min(REST_GRID_MAX).as_nanos().max(1);
    let end = ((now + span).as_nanos() + grid / 2) / grid * grid;
    Duration::from_nanos_u128(end).saturating_sub(now)
}

/// A source of time.
pub trait Clock: Send + Sync {
    /// Returns the monotonic time since a fixed moment before the node started.
    fn now(&self) -> Duration;
    /// Returns the wall-clock time, which is only informational.
    fn wall(&self) -> WallTime;
    /// Waits for `span`.
    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()>;
}

/// A source of randomness.
pub trait Rng: Send + Sync {
    /// Returns 64 random bits.
    fn next(&self) -> u64;

    /// Returns bytes that no copy of this process's memory can repeat.
    fn salt(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.as_chunks_mut().0.fill_with(|| self.next().to_le_bytes());
        bytes
    }
}

/// An executor of tasks and blocking work.
pub trait Spawn: Send + Sync {
    /// Starts a task.
    fn task(&self, task: BoxFuture<'static, ()>);
    /// Runs blocking work on a dedicated thread pool.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Starts a task that may block. Without real threads, it is an ordinary task.
    fn dedicated(&self, task: BoxFuture<'static, ()>) {
        self.task(task);
    }
    /// Starts the task of [`Env::alone`]. Without a thread for it, it is an ordinary task.
    fn alone(&self, task: BoxFuture<'static, ()>) {
        self.task(task);
    }
}

/// A network on which to listen and connect.
#[async_trait]
pub trait Net: Send + Sync {
    /// Listens on `HOST:PORT`, or on `unix:PATH`.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;
    /// Connects to `HOST:PORT`.
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Stream>>;
}

/// A listening socket.
#[async_trait]
pub trait Listener: Send + Sync {
    /// Accepts the next connection. Also returns the peer's address, for logs.
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)>;
    /// Returns the address that is actually bound.
    fn address(&self) -> String;
}

/// A consumer of payload blocks, in order. It runs on the blocking pool.
pub trait Sink: Send {
    /// Consumes the next block, which has [`PayloadLimits::block_bytes`] unless it is the last, and may overwrite it.
    /// An error aborts the transfer.
    fn block(&mut self, bytes: &mut [u8]) -> io::Result<()>;
}

/// Callback that receives the number of newly transferred bytes. An error aborts the transfer.
pub type Progress = Arc<dyn Fn(u64) -> io::Result<()> + Send + Sync>;

/// The limits of one transfer.
#[derive(Clone, Copy, Debug)]
pub struct PayloadLimits {
    /// Time without progress after which the transfer is aborted.
    pub idle: Duration,
    /// Minimum average rate, in bytes per second. A slower transfer is aborted.
    pub rate_min: u64,
    /// Maximum average rate at the receiver, in bytes per second. 0 means unlimited.
    pub rate_max: u64,
    /// Number of bytes that are read from the source, or passed to the sink, at a time.
    pub block_bytes: usize,
}

impl PayloadLimits {
    /// Returns the length of the next block if `left` bytes remain.
    pub fn next_block(&self, left: u64) -> usize {
        usize::try_from(left).unwrap_or(usize::MAX).min(self.block_bytes)
    }
}

/// One connection.
#[async_trait]
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {
    /// Returns whether this node opened the connection as a member of a closed cluster. Any other may lead to an
    /// impostor, even inside TLS: while a cluster is open, any host can register keys for a node.
    fn is_trusted(&self) -> bool {
        false
    }

    /// Lets the thread of [`Env::alone`] wait for this connection itself. The connection must end with that task.
    fn move_here(&mut self) {}

    /// Sends `file` from `offset` to its end as raw bytes and returns the connection. An error closes the connection.
    async fn send_payload(
        self: Box<Self>,
        env: &Env,
        file: Arc<dyn ReadAt>,
        offset: u64,
        limits: PayloadLimits,
        progress: Progress,
    ) -> io::Result<Box<dyn Stream>>;

    /// Receives `length` raw bytes into `sink` and returns the connection. An error closes the connection.
    async fn receive_payload(
        self: Box<Self>,
        env: &Env,
        length: u64,
        sink: Box<dyn Sink>,
        limits: PayloadLimits,
    ) -> io::Result<Box<dyn Stream>>;
}

/// Returns whether an error is a temporary lack of resources, such as file descriptors or memory. Such an error says
/// nothing about the disk or about other nodes.
pub fn is_transient(error: &io::Error) -> bool {
    let no_descriptor = [Errno::MFILE, Errno::NFILE].map(|errno| Some(errno.raw_os_error()));
    matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::OutOfMemory)
        || no_descriptor.contains(&error.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_end_at_shared_moments_and_last_about_their_span() {
        let millis = Duration::from_millis;
        for (now, span, end) in
            [(100, 1000, 1000), (400, 1000, 1000), (600, 1000, 2000), (700, 5000, 6000), (260, 500, 1000)]
        {
            assert_eq!(millis(now) + aligned(millis(now), millis(span)), millis(end), "{span} ms from {now}");
        }
    }
}
