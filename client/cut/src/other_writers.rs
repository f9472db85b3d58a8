//! The search for processes that write a state after its program has ended, or while it is paused.
//!
//! File leases show an open file across all namespaces, and /proc names its process if that is visible. A process that
//! closes its files between two writes shows only by its changes, so a recently changed state is watched until it is quiet.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use cairn_client_agent::machine::OtherWriter;
use cairn_client_files::tree::shown;
use cairn_store::proc::Process;
use rustix::fs::{AtFlags, CWD, StatxFlags, fstat, lstat, makedev, statx};
use rustix::process::{Pid, getpid};

use super::handles::{Handles, WritingProcess};
use super::source::Source;
use super::stamp::{self, FileStamp, Inode};
use super::survey::Survey;

/// Age up to which a change of a file suggests an active writer.
const RECENT: Duration = Duration::from_secs(1);
/// Shortest pause in which a change must show another writer.
const WATCH_MIN: Duration = Duration::from_millis(250);
/// Number of changes that a file would have during that pause, at its usual rate.
const WATCHED_CHANGES: u32 = 3;
/// Interval at which watched files are examined.
const WATCH_POLL: Duration = Duration::from_millis(10);

type Files<'a> = BTreeMap<&'a [u8], (FileStamp, WritingProcess)>;

/// Returns a process that has a file open for writing, has changed one since the survey `saved`, or changes one before the
/// state has been unchanged for the time `quiet`. Blocks.
///
/// `launched` is the time since boot from which the command may have had another process start the program, if it may have.
pub fn find_writer(
    source: &Source,
    saved: Option<&Survey>,
    quiet: Duration,
    launched: Option<Duration>,
) -> Option<OtherWriter> {
    let logs = own_logs();
    let survey = || Survey::of(source, &Handles::of(&[]));
    let (begun, first) = (stamp::now(), survey());
    let last_change = files_of(&first, &logs).values().map(|(stamp, _)| stamp.changed).max().unwrap_or_default();
    let hashes = first.hash_open(source);
    // The times do not show when a store into a memory map was made.
    let quiet_at = if hashes.is_empty() { last_change.min(begun) } else { begun } + quiet;
    let second = (begun < quiet_at).then(|| {
        thread::sleep(quiet_at.saturating_sub(stamp::now()).min(quiet));
        survey()
    });
    let (before, now) =
        (files_of(saved.unwrap_or(&first), &logs), files_of(second.as_ref().unwrap_or(&first), &logs));
    let path_of = |path: &[u8]| source.folder().join(shown(path));
    let differs = |path: &&&[u8]| before.get(*path).map(|file| file.0) != now.get(*path).map(|file| file.0);
    let changed = now.keys().chain(before.keys()).find(differs).map(|path| path_of(path));
    let Some((process, path)) = find_holder(&now) else {
        let description = format!("another process still writes {}", changed?.display());
        return Some(OtherWriter { description, is_idle: false, may_be_program: launched.is_some() });
    };
    let started = process.as_ref().and_then(start_of);
    let may_be_program = launched.is_some_and(|launched| started.is_none_or(|started| launched <= started));
    let process = process.as_ref().map_or_else(|| "another process".into(), Process::to_string);
    let description = format!("{process} still has {} open for writing", path_of(path).display());
    Some(OtherWriter { description, is_idle: changed.is_none() && hashes == first.hash_open(source), may_be_program })
}

/// The files that keep changing, and that a process outside the running command may be writing.
#[derive(Debug)]
pub struct Suspects(Vec<Suspect>);

#[derive(Debug)]
struct Suspect {
    path: PathBuf,
    /// The other process that has the file open for writing, if one is visible.
    holder: Option<Process>,
    /// The length of a pause in which such a process would change the file.
    watch_for: Duration,
}

impl Suspect {
    fn stamp(&self) -> Option<FileStamp> {
        lstat(&self.path).ok().map(|stat| FileStamp::of(&stat))
    }
}

impl Suspects {
    /// Examines a state whose command has these `processes`, for up to a second. Returns `None` if no file is suspect. With
    /// `launched`, as for [`find_writer`], only an older process counts, because the others may end with the command.
    pub fn find(source: &Source, processes: &[Pid], launched: Option<Duration>) -> Option<Self> {
        let (survey, now) = (Survey::of(source, &Handles::of(processes)), stamp::now());
        let mut files = files_of(&survey, &own_logs());
        // A reader of a database writes its index too.
        files.retain(|path, (stamp, _)| now < stamp.changed + RECENT && !path.ends_with(b"-shm"));
        if files.is_empty() {
            return None;
        }
        let is_own = |id: i32| processes.iter().chain([&getpid()]).any(|own| own.as_raw_pid() == id);
        let is_older =
            |process: &Process| launched.is_none_or(|at| start_of(process).is_some_and(|start| start < at));
        let mut holders = BTreeMap::new();
        for other in Process::ids().filter(|(id, _)| !is_own(*id)).map(|(id, _)| Process::of(id)).filter(is_older) {
            holders.extend(Handles::written_by(&other).map(|inode| (inode, other.clone())));
        }
        let mut changed_once = Vec::new();
        for (path, (stamp, writer)) in files {
            let holder = holders.get(&stamp.inode).cloned();
            let is_unexplained = launched.is_none() && !matches!(writer, WritingProcess::Program { .. });
            if holder.is_some() || is_unexplained {
                changed_once.push((Suspect { path: source.path_of(path), holder, watch_for: RECENT }, stamp));
            }
        }
        let suspects = changing_again(changed_once);
        (!suspects.is_empty()).then_some(Self(suspects))
    }

    /// Returns a clause about a file that changes while the command is paused. Blocks for at most `limit`.
    pub fn watch(&self, limit: Duration) -> Option<String> {
        let end = Instant::now() + self.0.iter().map(|suspect| suspect.watch_for).max()?.min(limit);
        let before: Vec<_> = self.0.iter().map(Suspect::stamp).collect();
        while Instant::now() < end {
            thread::sleep(WATCH_POLL.min(limit));
            let changed = self.0.iter().zip(&before).find(|(suspect, before)| suspect.stamp() != **before);
            if let Some((Suspect { path, holder, .. }, _)) = changed {
                let process = holder.as_ref().map_or_else(|| "another process".into(), Process::to_string);
                return Some(format!("{process} keeps writing {}", path.display()));
            }
        }
        None
    }
}

/// Returns the files that change within [`RECENT`]. A file that has changed only once is not worth a pause.
fn changing_again(mut files: Vec<(Suspect, FileStamp)>) -> Vec<Suspect> {
    let end = Instant::now() + RECENT;
    let mut changing = Vec::new();
    while !files.is_empty() && Instant::now() < end {
        thread::sleep(WATCH_POLL);
        for (mut suspect, before) in files.extract_if(.., |(suspect, before)| suspect.stamp() != Some(*before)) {
            // The command's own writes may hide the slower rate of a holder.
            if suspect.holder.is_none() {
                let interval = stamp::now().saturating_sub(before.changed);
                suspect.watch_for = (interval * WATCHED_CHANGES).clamp(WATCH_MIN, RECENT);
            }
            changing.push(suspect);
        }
    }
    changing
}

/// Returns the files of a survey, except for `logs`.
fn files_of<'a>(survey: &'a Survey, logs: &[Inode]) -> Files<'a> {
    let files = survey.files().filter(|(_, stamp, _)| !logs.contains(&stamp.inode));
    files.map(|(path, stamp, writer)| (path, (stamp, writer))).collect()
}

/// Returns the files that receive the output of this process, directly or through a program like `tee`.
fn own_logs() -> Vec<Inode> {
    let outputs = [fstat(io::stdout()), fstat(io::stderr())].into_iter().flatten();
    let mut logs: Vec<Inode> = outputs.map(|output| stamp::inode(&output)).collect();
    let pipes: Vec<PathBuf> = logs.iter().map(|(_, number)| format!("pipe:[{number}]").into()).collect();
    let readers = Process::all()
        .filter(|process| fs::read_link(process.path("fd/0")).is_ok_and(|input| pipes.contains(&input)));
    logs.extend(readers.flat_map(|reader| Handles::written_by(&reader)));
    logs
}

/// Returns a file that is open for writing, with the youngest process that has one open, if that is visible.
fn find_holder<'a>(files: &Files<'a>) -> Option<(Option<Process>, &'a [u8])> {
    let unproven = files.iter().filter(|(_, (_, writer))| *writer != WritingProcess::None);
    let unproven: BTreeMap<Inode, &[u8]> = unproven.map(|(path, (stamp, _))| (stamp.inode, *path)).collect();
    if unproven.is_empty() {
        return None;
    }
    let visible = Process::all().filter_map(|process| {
        let path = Handles::written_by(&process).find_map(|inode| unproven.get(&inode))?;
        Some((Some(process), *path))
    });
    let hidden = || files.iter().find(|(_, (_, writer))| *writer == WritingProcess::Other);
    visible.max_by_key(|(process, _)| process.as_ref().and_then(start_of)).or_else(|| Some((None, *hidden()?.0)))
}

/// Returns the time since boot by which a process had started.
fn start_of(process: &Process) -> Option<Duration> {
    Some(process.stat()?.started_by)
}

/// The processes that had files open for writing on a mount. After the unmount, the files below do not show them.
#[derive(Clone, Debug, Default)]
pub struct MountWriters {
    device: u64,
    processes: Vec<Process>,
}

impl MountWriters {
    /// Finds the writers of the mount at `path`, without a request to its file system.
    pub fn at(path: &Path) -> Self {
        let device_of = |path: &Path| {
            let root = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
            Some(makedev(root.stx_dev_major, root.stx_dev_minor))
        };
        // Another process may have removed the mount.
        let device = device_of(path).filter(|device| Some(*device) != path.parent().and_then(device_of));
        let Some(device) = device else { return Self::default() };
        Self { device, processes: Process::all().filter(|process| writes_to(process, device)).collect() }
    }

    /// Returns a process that still has its file open. The mount was at `path`.
    pub fn find(&self, path: &Path) -> Option<OtherWriter> {
        let process = self.processes.iter().find(|process| writes_to(process, self.device))?;
        let description = format!("{process} still has a file in {} open for writing", path.display());
        // Its descriptor is dead, so a new run is safe beside it.
        Some(OtherWriter { description, is_idle: true, may_be_program: false })
    }
}

fn writes_to(process: &Process, device: u64) -> bool {
    Handles::written_by(process).any(|(its_device, _)| its_device == device)
}
