//! Reads a file into the mirror. A paused program leaves its processors idle, so several threads then share a large file.

use std::fs::File;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{thread, vec};

use super::pages::{CHUNK_BYTES, Chunk, Store};

/// Maximum number of threads that read one file.
const THREADS_MAX: usize = 4;
/// Number of chunks that are worth a further thread: 4 MiB, which take about a millisecond.
const CHUNKS_PER_THREAD_MIN: usize = 64;

/// A failure to bring a file into the mirror.
#[derive(Debug)]
pub(super) enum Unread {
    Source(io::Error),
    Store(io::Error),
    /// The caller's limit was reached.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Reader {
    /// Use several threads.
    pub(super) is_urgent: bool,
    /// Room for one chunk, for each thread.
    buffers: Vec<u8>,
}

/// The read of one file.
struct Job<'a> {
    store: &'a Store,
    file: &'a File,
    size: u64,
    unread: Mutex<vec::IntoIter<&'a mut Chunk>>,
}

impl Reader {
    pub(super) fn new() -> Self {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
        Self { is_urgent: false, buffers: vec![0; threads * CHUNK_BYTES] }
    }

    /// Reads these chunks of a file of `size` bytes, and copies the pages that differ. Returns the number of bytes copied.
    pub(super) fn read(
        &mut self,
        store: &Store,
        file: &File,
        size: u64,
        chunks: Vec<&mut Chunk>,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<u64, Unread> {
        let helpers = if self.is_urgent { (chunks.len() / CHUNKS_PER_THREAD_MIN).saturating_sub(1) } else { 0 };
        let job = &Job { store, file, size, unread: Mutex::new(chunks.into_iter()) };
        let (own, others) = self.buffers.split_at_mut(CHUNK_BYTES);
        thread::scope(|scope| {
            // If a thread cannot be started, the others do its share.
            let start = |buffer| thread::Builder::new().spawn_scoped(scope, move || job.run(buffer, &|| false)).ok();
            let helpers: Vec<_> = others.chunks_mut(CHUNK_BYTES).take(helpers).filter_map(start).collect();
            let own = job.run(own, must_stop);
            let shares = helpers.into_iter().map(|helper| helper.join().unwrap_or_else(|panic| resume_unwind(panic)));
            [own].into_iter().chain(shares).sum()
        })
    }
}

impl<'a> Job<'a> {
    /// Reads chunks until none is left. A failure also ends the other threads.
    fn run(&self, buffer: &mut [u8], must_stop: &dyn Fn() -> bool) -> Result<u64, Unread> {
        let chunks = std::iter::from_fn(|| self.unread().next());
        let copied = chunks.map(|chunk| if must_stop() { Err(Unread::Stopped) } else { self.read(chunk, buffer) });
        copied.sum::<Result<u64, Unread>>().inspect_err(|_| *self.unread() = Default::default())
    }

    fn read(&self, chunk: &mut Chunk, buffer: &mut [u8]) -> Result<u64, Unread> {
        let Range { start, end } = chunk.bytes();
        let bytes = buffer.get_mut(..(end.min(self.size) - start) as usize).unwrap_or_default();
        self.file.read_exact_at(bytes, start).map_err(Unread::Source)?;
        Ok(chunk.update(self.store, bytes).map_err(Unread::Store)? as u64)
    }

    fn unread(&self) -> MutexGuard<'_, vec::IntoIter<&'a mut Chunk>> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
