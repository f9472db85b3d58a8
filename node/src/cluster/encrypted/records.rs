//! Transfers a payload as TLS records.
//!
//! Each block is read, encrypted and sent on a thread of its own, as in the plain protocol. On a thread of the runtime,
//! that work would delay Raft's heartbeats.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::env::{Env, Pace, PayloadLimits, Progress, ReadAt, Sink, Stream};

/// Interval at which the progress within a block is checked and reported.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Sends `file` from `offset` to its end.
pub(super) async fn send(
    mut stream: Box<dyn Stream>,
    env: &Env,
    file: Arc<dyn ReadAt>,
    offset: u64,
    limits: PayloadLimits,
    progress: Progress,
) -> io::Result<Box<dyn Stream>> {
    let (mut watchdog, mut block) = (Watchdog::new(env, limits, progress), Vec::new());
    for at in (offset..file.size()).step_by(limits.block_bytes) {
        block.resize(limits.next_block(file.size() - at), 0);
        let (file, activity) = (file.clone(), watchdog.activity.clone());
        let send = async move {
            activity.on_disk(|| file.read_exact_at(&mut block, at))?;
            let mut rest = block.as_slice();
            while !rest.is_empty() {
                activity.count(stream.write_buf(&mut rest).await?)?;
            }
            stream.flush().await?;
            Ok((stream, block))
        };
        (stream, block) = watchdog.run(send).await?;
    }
    Ok(stream)
}

/// Receives `length` bytes into `sink`.
pub(super) async fn receive(
    mut stream: Box<dyn Stream>,
    env: &Env,
    length: u64,
    mut sink: Box<dyn Sink>,
    limits: PayloadLimits,
) -> io::Result<Box<dyn Stream>> {
    let (mut watchdog, mut block) = (Watchdog::new(env, limits, Arc::new(|_| Ok(()))), Vec::new());
    for at in (0..length).step_by(limits.block_bytes) {
        block.resize(limits.next_block(length - at), 0);
        let activity = watchdog.activity.clone();
        let receive = async move {
            let mut rest = block.as_mut_slice();
            while !rest.is_empty() {
                activity.count(stream.read_buf(&mut rest).await?)?;
            }
            activity.on_disk(|| sink.block(&mut block))?;
            Ok((stream, block, sink))
        };
        (stream, block, sink) = watchdog.run(receive).await?;
        let early = watchdog.pace.early(env.clock.now());
        if !early.is_zero() {
            env.clock.sleep(early).await;
        }
    }
    Ok(stream)
}

/// The progress of a block's thread.
#[derive(Default)]
struct Activity {
    /// Bytes that were transferred and not yet reported.
    bytes: AtomicU64,
    /// Whether the thread waits for the local disk, which is not the peer's fault.
    is_on_disk: AtomicBool,
}

impl Activity {
    fn count(&self, bytes: usize) -> io::Result<()> {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    fn on_disk<T>(&self, work: impl FnOnce() -> T) -> T {
        self.is_on_disk.store(true, Ordering::Relaxed);
        let result = work();
        self.is_on_disk.store(false, Ordering::Relaxed);
        result
    }
}

/// Runs the blocks of one payload, and enforces its limits.
struct Watchdog<'a> {
    env: &'a Env,
    idle: Duration,
    pace: Pace,
    progress: Progress,
    activity: Arc<Activity>,
}

impl<'a> Watchdog<'a> {
    fn new(env: &'a Env, limits: PayloadLimits, progress: Progress) -> Self {
        Self { env, idle: limits.idle, pace: Pace::new(limits, env.clock.now()), progress, activity: Arc::default() }
    }

    /// Runs the transfer of one block on its own thread, and aborts it if it stalls.
    async fn run<T: Send + 'static>(
        &mut self,
        block: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let (block, abort) = abortable(block);
        let abort = AbortOnDrop(abort);
        let mut running = pin!(self.env.dedicated(block));
        let mut last_active = self.env.clock.now();
        loop {
            let ended = self.env.timeout(CHECK_INTERVAL, running.as_mut()).await;
            let checked = self.check(&mut last_active);
            match (ended, checked) {
                (Some(ended), checked) => {
                    return ended?.map_err(io::Error::other)?.and_then(|done| checked.map(|()| done));
                }
                (None, Ok(())) => {}
                (None, Err(error)) => {
                    // Wait for the thread, so that no block reaches the sink after the error.
                    drop(abort);
                    let _ = running.await;
                    return Err(error);
                }
            }
        }
    }

    fn check(&mut self, last_active: &mut Duration) -> io::Result<()> {
        let (now, bytes) = (self.env.clock.now(), self.activity.bytes.swap(0, Ordering::Relaxed));
        if bytes > 0 || self.activity.is_on_disk.load(Ordering::Relaxed) {
            *last_active = now;
        }
        if bytes > 0 {
            self.pace.moved(bytes, now)?;
            (self.progress)(bytes)?;
        }
        if now.saturating_sub(*last_active) < self.idle { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
