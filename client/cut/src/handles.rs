//! The files that a program has open for writing or mapped, as /proc shows them.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cairn_client_files::writers::{self, Writers};
use rustix::fs::{AtFlags, CWD, FileType, OFlags, Stat, StatxFlags, makedev, statx};
use rustix::io::Errno;
use rustix::process::Pid;

use super::stamp::{self, Inode};
use super::times::Times;

/// The mode bit of a link in `/proc/PID/fd` whose file is open for writing.
const WRITABLE: u32 = 0o200;

/// The process that has a file open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WritingProcess {
    None,
    /// Not the program. The kernel does not say whether another process has.
    Unknown,
    /// The program's descriptors are hidden, and the kernel does not say either.
    Hidden,
    Program {
        /// Whether it has opened the file for appending, as a log is opened.
        appends: bool,
    },
    /// A process outside the program.
    Other,
}

/// The use of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Use {
    pub(super) writer: WritingProcess,
    /// Whether the file may change without a change of its times, through a memory map.
    pub(super) may_be_mapped: bool,
    pub(super) times: Times,
}

impl Use {
    pub(super) const CLOSED: Self = Self { writer: WritingProcess::None, may_be_mapped: false, times: Times::Exact };

    pub(super) fn is_open(self) -> bool {
        !matches!(self.writer, WritingProcess::None | WritingProcess::Unknown)
    }
}

#[derive(Clone, Copy, Debug)]
struct Descriptor {
    appends: bool,
    /// Whether it is a standard output or error.
    is_output: bool,
}

/// The open files of a program's processes at one time.
#[derive(Debug, Default)]
pub struct Handles {
    written: HashMap<Inode, Descriptor>,
    /// The inode numbers of shared maps, and whether each is writable. On Btrfs and overlayfs, a map shows another
    /// device than its file.
    mapped: HashMap<u64, bool>,
    /// Whether some process could not be examined, for example because it is not dumpable.
    is_partial: bool,
    /// The time just before the processes were examined, since 1970.
    pub at: Duration,
}

impl Handles {
    /// Examines these processes.
    pub fn of(processes: &[Pid]) -> Self {
        let mut handles = Self { at: stamp::now(), ..Self::default() };
        for pid in processes {
            let folder = Path::new("/proc").join(pid.as_raw_nonzero().to_string());
            let examined = handles.add_descriptors(&folder).and_then(|()| handles.add_maps(&folder));
            // With `hidepid`, a hidden process has no folder either.
            handles.is_partial |= examined.is_err() && rustix::process::test_kill_process(*pid) != Err(Errno::SRCH);
        }
        handles
    }

    /// Returns the files that the process with this folder in /proc has open for writing, as far as they are visible.
    pub(super) fn written_by(folder: &Path) -> impl Iterator<Item = Inode> + use<> {
        let mut handles = Self::default();
        let _ = handles.add_descriptors(folder);
        handles.written.into_keys()
    }

    fn add_descriptors(&mut self, folder: &Path) -> io::Result<()> {
        for entry in fs::read_dir(folder.join("fd"))? {
            let entry = entry?;
            if !entry.metadata().is_ok_and(|link| link.mode() & WRITABLE != 0) {
                continue;
            }
            // The file may be on a network file system that does not reply.
            let file = match statx(CWD, entry.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE | StatxFlags::INO) {
                Err(error) if io::Error::from(error).kind() == ErrorKind::PermissionDenied => {
                    return Err(error.into());
                }
                Err(_) => continue,
                Ok(file) => file,
            };
            if FileType::from_raw_mode(file.stx_mode.into()) == FileType::RegularFile {
                let info = fs::read_to_string(folder.join("fdinfo").join(entry.file_name())).unwrap_or_default();
                let new = Descriptor {
                    appends: appends(&info),
                    is_output: entry.file_name() == "1" || entry.file_name() == "2",
                };
                let known = self
                    .written
                    .entry((makedev(file.stx_dev_major, file.stx_dev_minor), file.stx_ino))
                    .or_insert(new);
                known.is_output |= new.is_output;
            }
        }
        Ok(())
    }

    fn add_maps(&mut self, folder: &Path) -> io::Result<()> {
        let maps = fs::read(folder.join("maps"))?;
        let maps = String::from_utf8_lossy(&maps);
        for (inode, is_writable, path) in maps.lines().filter_map(shared_map).collect::<HashSet<_>>() {
            // On overlayfs, older kernels show the inode number of the upper layer.
            let find =
                |path| statx(CWD, folder.join("root").join(path), AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok();
            for inode in
                path.filter(|_| is_writable).and_then(find).map(|file| file.stx_ino).into_iter().chain([inode])
            {
                *self.mapped.entry(inode).or_default() |= is_writable;
            }
        }
        Ok(())
    }

    /// Returns the use of a file by the program, if it is known to write to it.
    pub(super) fn own_use(&self, stat: &Stat) -> Option<Use> {
        let descriptor = self.written.get(&stamp::inode(stat));
        let map = self.mapped.get(&stat.st_ino);
        let writer = WritingProcess::Program { appends: descriptor.is_some_and(|descriptor| descriptor.appends) };
        // A read-only map of a file that is open for writing can be made writable for a moment.
        (descriptor.is_some() || map == Some(&true)).then_some(Use {
            writer,
            may_be_mapped: map.is_some() || self.is_partial,
            times: Times::AfterSync,
        })
    }

    /// Returns the use of a file, which must be open read-only.
    pub(super) fn use_of(&self, stat: &Stat, file: &File) -> Use {
        let used = self.own_use(stat).unwrap_or_else(|| {
            let writer = match (writers::of(file), self.is_partial) {
                (Writers::Absent, _) => WritingProcess::None,
                (Writers::Unknown, false) => WritingProcess::Unknown,
                (Writers::Unknown, true) => WritingProcess::Hidden,
                (Writers::Present, false) => WritingProcess::Other,
                (Writers::Present, true) => WritingProcess::Program { appends: false },
            };
            let times = if writer == WritingProcess::None { Times::Exact } else { Times::AfterSync };
            Use { writer, may_be_mapped: !matches!(writer, WritingProcess::None | WritingProcess::Unknown), times }
        });
        Use { times: used.times.max(Times::of(stat, file)), ..used }
    }

    /// Returns the use of a file that has not changed since it had the use `before`, without opening it.
    pub(super) fn use_after(&self, stat: &Stat, before: Use) -> Use {
        Use { times: before.times, ..self.own_use(stat).unwrap_or(Use::CLOSED) }
    }

    /// Returns the inodes that the program has opened for writing, except its standard output and error.
    pub fn data_files(&self) -> HashSet<(u64, u64)> {
        self.written.iter().filter(|(_, descriptor)| !descriptor.is_output).map(|(inode, _)| *inode).collect()
    }
}

/// Returns whether the text of `/proc/PID/fdinfo/N` shows `O_APPEND`.
fn appends(info: &str) -> bool {
    let flags = info.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| OFlags::from_bits_retain(flags).contains(OFlags::APPEND))
}

/// Parses a line of `/proc/PID/maps`. If it is a shared map, returns the inode number, whether the map is writable, and
/// the path below the process's root.
///
/// A deleted name may belong to a file with other names, or to shared memory whose number a file has by chance. Such a map
/// counts as read-only, so it matters only beside a descriptor.
fn shared_map(line: &str) -> Option<(u64, bool, Option<&str>)> {
    let mut fields = line.split(' ');
    let rights = fields.nth(1).filter(|rights| rights.ends_with('s'))?;
    let path = line.split_once('/').map(|(_, path)| path).filter(|path| !path.ends_with(" (deleted)"));
    Some((fields.nth(2)?.parse().ok()?, rights.contains('w') && path.is_some(), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_maps_count_and_deleted_ones_as_read_only() {
        for (rights, path, expected) in [
            ("rw-s", "/srv/a file", Some((42, true, Some("srv/a file")))),
            ("r--s", "/srv/db", Some((42, false, Some("srv/db")))),
            ("rw-s", "/dev/zero (deleted)", Some((42, false, None))),
            ("rw-p", "/srv/db", None),
        ] {
            assert_eq!(shared_map(&format!("7f00-7f10 {rights} 00000000 fe:00 42     {path}")), expected);
        }
    }
}
