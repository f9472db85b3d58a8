//! Random access to a copy that returns only verified bytes. Otherwise a flipped bit would enter a valid digest.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use cairn_store::digest::{BLOCK_BYTES, block_len};
use cairn_store::disk::{Holes, OpenCopy, Toc};

use super::TarError;
use crate::env::ReadAt;
use crate::storage::reading::read_block;

/// Number of verified blocks that are kept. Neighbouring files of a directory are mostly in a few blocks.
const CACHED_BLOCKS: usize = 8;

/// A copy whose reads fail with `InvalidData` if it is damaged.
pub struct VerifiedCopy {
    copy: OpenCopy,
    /// The blocks with their indexes, the most recently used first.
    cache: Mutex<VecDeque<(u64, Vec<u8>)>>,
    has_failed: AtomicBool,
}

impl VerifiedCopy {
    /// Wraps a copy.
    pub fn new(copy: OpenCopy) -> Self {
        Self { copy, cache: Mutex::default(), has_failed: false.into() }
    }

    pub(super) fn toc(&self) -> &Toc {
        &self.copy.toc
    }

    /// Classifies the error of a function that only reads the image. Unless a read has failed, the version is at fault.
    pub(super) fn explain(&self, error: io::Error) -> TarError {
        if self.has_failed.load(Ordering::Relaxed) { error.into() } else { TarError::Invalid(error) }
    }

    fn take_block(&self, cache: &mut VecDeque<(u64, Vec<u8>)>, index: u64) -> io::Result<Vec<u8>> {
        if let Some((_, block)) = cache.iter().position(|(at, _)| *at == index).and_then(|at| cache.remove(at)) {
            return Ok(block);
        }
        let mut block = cache.remove(CACHED_BLOCKS - 1).map(|(_, block)| block).unwrap_or_default();
        block.resize(block_len(self.size(), index), 0);
        read_block(&self.copy, index, &mut block).inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))?;
        Ok(block)
    }
}

impl ReadAt for VerifiedCopy {
    fn size(&self) -> u64 {
        self.copy.toc.table.size()
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.size() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        while !buffer.is_empty() {
            let index = offset / BLOCK_BYTES as u64;
            let block = self.take_block(&mut cache, index)?;
            let rest = block.get((offset % BLOCK_BYTES as u64) as usize..).unwrap_or_default();
            offset += io::Write::write(&mut buffer, rest)? as u64;
            cache.push_front((index, block));
        }
        Ok(())
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }

    fn holes(&self) -> Holes {
        self.copy.content.holes()
    }
}
