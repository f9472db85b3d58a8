//! The kernel's notices of changes that other processes make below the mount.
//!
//! fanotify names the process that has caused an event, so the mount's own changes can be left out. It needs Linux 5.9
//! for root, and 5.13 for other users. An event identifies its directory by a handle that only root can open, so it
//! counts for all entries with its name.

use std::collections::{HashMap, HashSet};
use std::ffi::{CStr, OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;

use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use rustix::io::Errno;

use super::lock;

/// Maximum number of names between two cuts.
const NAMES_MAX: usize = 4096;
/// Size of one read, in bytes, and a number of reads that empties the kernel's queue of 16,384 events.
const READ_BYTES: usize = 8 << 10;
const READS_MAX: usize = 1024;
/// The events of a file's bytes. A store into a memory map causes none until the file is closed.
const WRITES: u64 = libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;
/// The events that change a directory's entries.
const ENTRIES: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVE;

/// A set of watched directories and files.
#[derive(Debug)]
pub struct Watch {
    group: Fanotify,
    notices: Mutex<Notices>,
}

/// The actions of other processes.
#[derive(Debug, Default)]
pub(super) struct Notices {
    pub(super) names: HashMap<OsString, Evidence>,
    /// The names among them that a writer has closed.
    pub(super) closed: HashSet<OsString>,
    /// Whether a directory has changed, or an entry has appeared or disappeared.
    pub(super) needs_scan: bool,
    /// Whether events were dropped, so that anything may have changed.
    pub(super) has_overflowed: bool,
}

/// The evidence that another process has changed an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    Possible,
    Certain,
}

impl Watch {
    pub(super) fn new() -> io::Result<Self> {
        let with_names = InitFlags::from_bits_retain(libc::FAN_REPORT_DFID_NAME);
        let group =
            Fanotify::init(InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK | with_names, EventFFlags::O_RDONLY)?;
        Ok(Self { group, notices: Mutex::default() })
    }

    /// Watches a directory with its direct entries, or a file under all its names.
    pub(super) fn add(&self, file: &File) -> io::Result<()> {
        let of_folder = ENTRIES | libc::FAN_ATTRIB | libc::FAN_ONDIR | libc::FAN_EVENT_ON_CHILD;
        let mask = if file.metadata()?.is_dir() { WRITES | of_folder } else { WRITES };
        Ok(self.group.mark(MarkFlags::FAN_MARK_ADD, MaskFlags::from_bits_retain(mask), file, None::<&OsStr>)?)
    }

    /// Empties the kernel's queue, which this process's own changes also fill. Call it many times a second.
    pub fn collect(&self) {
        let mut notices = lock(&self.notices);
        let mut buffer = [0; READ_BYTES];
        for _ in 0..READS_MAX {
            let events = match rustix::io::read(&self.group, &mut buffer) {
                Err(Errno::AGAIN) => return,
                length => length.ok().and_then(|length| buffer.get(..length)),
            };
            if events.and_then(|events| notices.add(events, std::process::id())).is_none() {
                break;
            }
        }
        notices.has_overflowed = true;
    }

    /// Returns whether the collected events have an action of another process.
    pub(super) fn has_notices(&self) -> bool {
        let notices = lock(&self.notices);
        notices.has_overflowed || !notices.names.is_empty()
    }

    /// Returns the actions since the last call.
    pub(super) fn take(&self) -> Notices {
        self.collect();
        std::mem::take(&mut lock(&self.notices))
    }
}

impl Notices {
    /// Adds the `events` of all processes but `own`, in the format of fanotify(7). Returns `None` if one of them has no
    /// name, like that of an overflow, or does not fit.
    fn add(&mut self, mut events: &[u8], own: u32) -> Option<()> {
        while !events.is_empty() {
            let event;
            (event, events) = events.split_at_checked(u32::from_ne_bytes(field(events, 0)?) as usize)?;
            let mask = u64::from_ne_bytes(field(event, 8)?);
            let process = u32::from_ne_bytes(field(event, 20)?);
            if process == own && mask & libc::FAN_Q_OVERFLOW == 0 {
                continue;
            }
            let name = name_of(event).filter(|_| self.names.len() < NAMES_MAX)?;
            let evidence = self.names.entry(name.into()).or_insert(Evidence::Possible);
            if mask != libc::FAN_CLOSE_WRITE {
                *evidence = Evidence::Certain;
            }
            self.closed.extend((mask & libc::FAN_CLOSE_WRITE != 0).then(|| name.into()));
            self.needs_scan |= mask & (ENTRIES | libc::FAN_ONDIR) != 0;
        }
        Some(())
    }
}

/// Returns the name in an event's first record. It follows a header, the file system's id and the directory's handle.
fn name_of(event: &[u8]) -> Option<&OsStr> {
    let record = event.get(usize::from(u16::from_ne_bytes(field(event, 6)?))..)?;
    let handle_bytes = u32::from_ne_bytes(field(record, 12)?) as usize;
    let name = CStr::from_bytes_until_nul(record.get(20..)?.get(handle_bytes..)?).ok()?;
    Some(OsStr::from_bytes(name.to_bytes()))
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Returns the names in fanotify `events`, or `None` if they count as dropped. For the fuzzer.
#[doc(hidden)]
pub fn noticed_names(events: &[u8]) -> Option<Vec<OsString>> {
    let mut notices = Notices::default();
    notices.add(events, u32::MAX).map(|()| notices.names.into_keys().collect())
}
