//! The changes that a file's times reveal. Each file system is probed with a file that has no name.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use cairn_client_files::annex::folder_beside;
use cairn_client_files::folder_of;
use cairn_client_files::shared_map::SharedMap;
use cairn_client_files::writers::{self, Writers};
use cairn_store::disk::FsType;
use cairn_store::proc::descriptor_path;
use rustix::fs::{Mode, OFlags, Stat, StatVfsMountFlags, fstat, fstatvfs, open};

use super::stamp::{self, FileStamp};

/// Maximum number of file systems whose behaviour is remembered.
const DEVICES_MAX: usize = 1024;
/// The age that the probe gives its file before each change, so that even a coarse clock must advance.
const PROBE_AGE: Duration = Duration::from_hours(24);

/// The changes that give a file new times, from the strongest guarantee to the weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Times {
    /// All of them, because the file is known to have no writable map.
    Exact,
    /// All that follow a sync. An unknown process may have mapped the file, and only its first store into a clean page
    /// sets the times.
    AfterSync,
    /// Writes, but no stores into a memory map, as on tmpfs.
    WritesOnly,
    /// None for certain.
    Unreliable,
}

impl Times {
    /// Returns the guarantee for a file on which a lease shows no writer.
    pub(super) fn of(stat: &Stat, file: &File) -> Self {
        remembered(stat.st_dev, || {
            // A file with a name would change the state.
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            let probed = fs::read_link(descriptor_path(file))
                .and_then(|path| probe(open(folder_of(&path), flags, Mode::RUSR | Mode::WUSR)?.into()));
            probed.unwrap_or_else(|_| by_type(file))
        })
    }

    /// Returns whether a file must be read to know that it is unchanged. SQLite does not write through maps.
    pub(super) fn hide_changes(self, is_sqlite: bool) -> bool {
        self == Self::Unreliable || self == Self::WritesOnly && !is_sqlite
    }
}

/// Probes the file system of the state at `path`. Returns a warning if unchanged files must be read again there.
pub fn probe_file_system(path: &Path) -> Option<String> {
    let file = tempfile::tempfile_in(folder_beside(path)).ok()?;
    let device = fstat(&file).ok()?.st_dev;
    let times = probe(file).ok()?;
    let lack = match remembered(device, || times) {
        Times::Exact | Times::AfterSync => return None,
        Times::WritesOnly => "do not show writes through a memory map",
        Times::Unreliable => "do not show writes, or come from another clock",
    };
    Some(format!("the file times at {} {lack}, so the files are read at every interval", path.display()))
}

fn remembered(device: u64, find: impl FnOnce() -> Times) -> Times {
    static BY_DEVICE: Mutex<BTreeMap<u64, Times>> = Mutex::new(BTreeMap::new());
    let mut known = BY_DEVICE.lock().unwrap_or_else(PoisonError::into_inner);
    if known.len() >= DEVICES_MAX {
        known.clear();
    }
    *known.entry(device).or_insert_with(find)
}

/// Tries each way to change this new file.
fn probe(file: File) -> io::Result<Times> {
    let reader = File::open(descriptor_path(&file))?;
    let is_shown = |change: &dyn Fn() -> io::Result<()>| {
        let begun = stamp::now();
        file.set_modified(SystemTime::now() - PROBE_AGE)?;
        let before = FileStamp::of(&fstat(&reader)?);
        change()?;
        let after = FileStamp::of(&fstat(&reader)?);
        io::Result::Ok(after.modified != before.modified && !after.is_settled(begun, true))
    };
    // The write that is tried must keep the size.
    file.write_all_at(&[0], 0)?;
    if !is_shown(&|| file.write_all_at(&[1], 0))? {
        return Ok(Times::Unreliable);
    }
    let map = match SharedMap::new(&file) {
        // The file system has no shared maps.
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return Ok(Times::Exact),
        map => map?,
    };
    if !is_shown(&|| map.replace(2))? {
        return Ok(Times::WritesOnly);
    }
    // On overlayfs, a map holds only the file of the upper layer.
    drop(file);
    Ok(if writers::of(&reader) == Writers::Present { Times::Exact } else { Times::AfterSync })
}

/// Judges a file system in which no file can be created.
fn by_type(file: &File) -> Times {
    match FsType::of(file) {
        Ok(FsType::Tmpfs) => Times::WritesOnly,
        Ok(kind) if kind.has_local_times() => Times::AfterSync,
        _ if fstatvfs(file).is_ok_and(|system| system.f_flag.contains(StatVfsMountFlags::RDONLY)) => Times::AfterSync,
        _ => Times::Unreliable,
    }
}
