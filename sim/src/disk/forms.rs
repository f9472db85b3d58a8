//! Reads a copy in either of its forms, plain or patched, without the node's code for opening it and without faults.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_store::disk::{CopyInfo, PatchedCopy, ReadAt};
use cairn_store::id::CopyId;

use crate::files::File;

/// A byte in a file.
type Place = (File, usize);

/// Returns the description in a `.toc`, if that is intact and belongs to `copy`.
pub(super) fn describe(toc: &File, copy: CopyId) -> Option<CopyInfo> {
    toc.with(|bytes| CopyInfo::decode(bytes, copy)).ok().map(|(info, _)| info)
}

/// A patched copy.
pub(super) struct Stacked {
    content: PatchedCopy,
    last_read: Arc<Mutex<Option<Place>>>,
}

impl Stacked {
    /// Opens the version with this record. With `is_durable`, only the bytes that would survive a crash can be read.
    pub(super) fn open(base: File, patches: File, record: u32, is_durable: bool) -> io::Result<Self> {
        let last_read = Arc::<Mutex<_>>::default();
        let reader = |file| Arc::new(Reader { file, is_durable, last_read: last_read.clone() });
        Ok(Self { content: PatchedCopy::read(reader(base), reader(patches), record)?, last_read })
    }

    pub(super) fn bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.content.size()).map_err(io::Error::other)?];
        self.content.read_exact_at(&mut bytes, 0).map(|()| bytes)
    }

    /// Returns the place of the version's byte at `offset`. Fails with `NotFound` if it is in a hole.
    pub(super) fn place_of(&self, offset: usize) -> io::Result<Place> {
        let last_read = || self.last_read.lock().unwrap_or_else(PoisonError::into_inner).take();
        last_read();
        self.content.read_exact_at(&mut [0], offset as u64)?;
        last_read().ok_or_else(|| ErrorKind::NotFound.into())
    }
}

/// A file that records where it was read last.
struct Reader {
    file: File,
    is_durable: bool,
    last_read: Arc<Mutex<Option<Place>>>,
}

impl ReadAt for Reader {
    fn size(&self) -> u64 {
        self.file.len()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = start..start + buffer.len();
        if self.is_durable && !self.file.is_durable_at(&bytes) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        *self.last_read.lock().unwrap_or_else(PoisonError::into_inner) = Some((self.file.clone(), start));
        self.file
            .with(|all| all.get(bytes).map(|found| buffer.copy_from_slice(found)))
            .ok_or(ErrorKind::UnexpectedEof.into())
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&std::fs::File> {
        None
    }
}
