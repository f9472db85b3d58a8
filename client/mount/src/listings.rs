//! Reads directories. Offsets are those of the file system below, so they stay valid while the directory changes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Result, Seek, SeekFrom};
use std::iter::Peekable;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use fuser::{FileType, INodeNo, ReplyDirectory};
use rustix::fs::{Dir, FileType as Type, OFlags};

use super::descriptors::{open_entry, reopen};
use super::lock;

/// Number of listings that keep a descriptor between requests. Others open the directory again and seek.
const STREAMS_MAX: usize = 64;

/// The directories that the application has open.
#[derive(Default)]
pub(super) struct Listings {
    next_handle: AtomicU64,
    streams: Mutex<BTreeMap<u64, Stream>>,
}

struct Stream {
    entries: Peekable<Dir>,
    offset: u64,
}

impl Stream {
    fn open(dir: &File, offset: u64) -> Result<Self> {
        let mut file = reopen(dir, OFlags::RDONLY | OFlags::DIRECTORY)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Self { entries: Dir::new(file)?.peekable(), offset })
    }
}

impl Listings {
    /// Returns the handle of a new listing.
    pub(super) fn open(&self) -> u64 {
        self.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    /// Fills `reply` with the entries of `dir` from `offset` on.
    pub(super) fn read(&self, handle: u64, dir: &File, offset: u64, reply: &mut ReplyDirectory) -> Result<()> {
        let kept = lock(&self.streams).remove(&handle).filter(|stream| stream.offset == offset);
        let mut stream = kept.map_or_else(|| Stream::open(dir, offset), Ok)?;
        while let Some(entry) = stream.entries.peek() {
            let entry = entry.as_ref().map_err(|error| *error)?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let next = entry.offset().cast_unsigned();
            if reply.add(INodeNo(entry.ino()), next, file_type(dir, name, entry.file_type())?, name) {
                break;
            }
            stream.offset = next;
            stream.entries.next();
        }
        let mut streams = lock(&self.streams);
        if streams.len() >= STREAMS_MAX {
            streams.pop_first();
        }
        streams.insert(handle, stream);
        Ok(())
    }

    pub(super) fn release(&self, handle: u64) {
        lock(&self.streams).remove(&handle);
    }
}

fn file_type(dir: &File, name: &OsStr, listed: Type) -> Result<FileType> {
    Ok(match listed {
        Type::RegularFile => FileType::RegularFile,
        Type::Directory => FileType::Directory,
        Type::Symlink => FileType::Symlink,
        Type::Fifo => FileType::NamedPipe,
        Type::Socket => FileType::Socket,
        Type::CharacterDevice => FileType::CharDevice,
        Type::BlockDevice => FileType::BlockDevice,
        // Opening `..` could lead into the mount.
        Type::Unknown if name == ".." => FileType::Directory,
        Type::Unknown => match open_entry(dir, name) {
            Ok(entry) => FileType::from_std(entry.metadata()?.file_type()).unwrap_or(FileType::RegularFile),
            Err(rustix::io::Errno::NOENT) => FileType::RegularFile,
            Err(error) => return Err(error.into()),
        },
    })
}
