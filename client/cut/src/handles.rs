//! The files that a program has open for writing or mapped, as /proc shows them.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use cairn_client_files::writers::{self, Writers};
use cairn_store::proc::{Process, SharedMap};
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
    written: BTreeMap<Inode, Descriptor>,
    /// The inode numbers of shared maps, and whether each is writable. On Btrfs and overlayfs, a map shows another
    /// device than its file.
    mapped: BTreeMap<u64, bool>,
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
            let process = Process::of(pid.as_raw_nonzero());
            let examined = handles.add_descriptors(&process).and_then(|()| handles.add_maps(&process));
            // With `hidepid`, a hidden process has no folder either.
            handles.is_partial |= examined.is_err() && rustix::process::test_kill_process(*pid) != Err(Errno::SRCH);
        }
        handles
    }

    /// Returns the files that a process has open for writing, as far as they are visible.
    pub(super) fn written_by(process: &Process) -> impl Iterator<Item = Inode> + use<> {
        let mut handles = Self::default();
        let _ = handles.add_descriptors(process);
        handles.written.into_keys()
    }

    fn add_descriptors(&mut self, process: &Process) -> io::Result<()> {
        for entry in fs::read_dir(process.path("fd"))? {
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
                let flags = process.descriptor_flags(&entry.file_name());
                let new = Descriptor {
                    appends: flags.is_some_and(|flags| flags.contains(OFlags::APPEND)),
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

    fn add_maps(&mut self, process: &Process) -> io::Result<()> {
        for SharedMap { inode, is_writable, path } in process.shared_maps()? {
            // A deleted name may belong to a file with other names, or to shared memory whose number a file has by chance.
            // Such a map counts as read-only, so it matters only beside a descriptor.
            let is_writable = is_writable && path.is_some();
            // On overlayfs, older kernels show the inode number of the upper layer.
            let find =
                |path| statx(CWD, process.path("root").join(path), AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok();
            for inode in
                path.filter(|_| is_writable).and_then(find).map(|file| file.stx_ino).into_iter().chain([inode])
            {
                *self.mapped.entry(inode).or_default() |= is_writable;
            }
        }
        Ok(())
    }

    /// Returns the use of a file by the program, if it is known to write to it.
    pub(super) fn own_use(&self, inode @ (_, number): Inode) -> Option<Use> {
        let descriptor = self.written.get(&inode);
        let map = self.mapped.get(&number);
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
        let used = self.own_use(stamp::inode(stat)).unwrap_or_else(|| {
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
    pub(super) fn use_after(&self, inode: Inode, before: Use) -> Use {
        Use { times: before.times, ..self.own_use(inode).unwrap_or(Use::CLOSED) }
    }

    /// Returns the inodes that the program has opened for writing, except its standard output and error.
    pub fn data_files(&self) -> HashSet<(u64, u64)> {
        self.written.iter().filter(|(_, descriptor)| !descriptor.is_output).map(|(inode, _)| *inode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_of_a_deleted_name_counts_as_read_only() {
        let (file, name) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let _map = cairn_client_files::shared_map::SharedMap::new(&file).unwrap();
        let is_writable = || Handles::of(&[rustix::process::getpid()]).mapped[&file.metadata().unwrap().ino()];
        assert!(is_writable());
        name.close().unwrap();
        assert!(!is_writable());
    }
}
