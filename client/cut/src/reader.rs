//! Reads a file into the mirror. A paused program leaves its processors idle, so several threads then share a large file.

use std::fs::File;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{thread, vec};

use cairn_store::patch::PAGE_BYTES;

use super::pages::{Chunk, Copying};
use super::store::{CHUNK_BYTES, Store};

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
    copying: Copying,
    unread: Mutex<vec::IntoIter<Span<'a>>>,
}

/// A chunk, and the bytes of the file that it needs.
type Span<'a> = (&'a mut Chunk, Range<u64>);

impl Reader {
    pub(super) fn new() -> Self {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
        Self { is_urgent: false, buffers: vec![0; threads * CHUNK_BYTES] }
    }

    /// Reads these chunks of a file of `size` bytes, and returns the number of bytes in the pages that differ.
    pub(super) fn read(
        &mut self,
        store: &Store,
        (file, size): (&File, u64),
        chunks: Vec<Span<'_>>,
        copying: Copying,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<u64, Unread> {
        let helpers = if self.is_urgent { (chunks.len() / CHUNKS_PER_THREAD_MIN).saturating_sub(1) } else { 0 };
        let job = &Job { store, file, size, copying, unread: Mutex::new(chunks.into_iter()) };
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

    fn read(&self, (chunk, Range { start, end }): Span<'_>, buffer: &mut [u8]) -> Result<u64, Unread> {
        let length = (end - start) as usize;
        let pages = buffer.get_mut(..length.next_multiple_of(PAGE_BYTES)).unwrap_or_default();
        let (bytes, padding) = pages.split_at_mut(length);
        self.file.read_exact_at(bytes, start).map_err(Unread::Source)?;
        padding.fill(0);
        chunk.update(self.store, (start, pages), self.size, self.copying).map_err(Unread::Store)
    }

    fn unread(&self) -> MutexGuard<'_, vec::IntoIter<Span<'a>>> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
