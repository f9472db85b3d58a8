//! The directory of a process or a thread.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use rustix::fs::OFlags;

use super::{ROOT, field, read_bytes, read_text};

/// Unit of the times in `stat` (`USER_HZ`), which is the same on all supported platforms.
const TICK_MILLIS: u64 = 10;
/// The flag in `stat` of a thread that has begun to exit.
const PF_EXITING: u64 = 4;

/// A process or a thread, which may have exited or be hidden. It is displayed with its id and its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(PathBuf);

/// The fields of proc_pid_stat(5) that Cairn uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// The letter of its state, such as `T` for stopped.
    pub state: u8,
    /// The id of its parent.
    pub parent: i32,
    /// Whether any of its threads has not exited.
    pub is_alive: bool,
    /// Whether this thread has begun to exit. The kernel closes its files only afterwards.
    pub is_exiting: bool,
    /// Its CPU time, in user mode and in the kernel.
    pub cpu: Duration,
    /// The same for its reaped children.
    pub children_cpu: Duration,
    /// The time since boot by which it had started.
    pub started_by: Duration,
}

/// A memory map whose stores reach a file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedMap {
    /// The file's inode number.
    pub inode: u64,
    /// Whether the process may store into it now.
    pub is_writable: bool,
    /// The path below the process's root. `None` if that name was deleted.
    pub path: Option<PathBuf>,
}

impl Process {
    /// Returns the calling process.
    pub fn own() -> Self {
        Self::of("self")
    }

    /// Returns the process or the thread with this id.
    pub fn of(id: impl fmt::Display) -> Self {
        Self(format!("{ROOT}/{id}").into())
    }

    /// Returns the id of each visible process, and the inode of its directory. An id that is used again has a new inode.
    pub fn ids() -> impl Iterator<Item = (i32, u64)> {
        let entries = fs::read_dir(ROOT).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.ino())))
    }

    /// Returns all visible processes.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ids().map(|(id, _)| Self::of(id))
    }

    /// Returns whether the kernel was built with `CONFIG_PROC_CHILDREN`, which [`Process::children`] needs.
    pub fn lists_children() -> bool {
        Self::of("thread-self").path("children").exists()
    }

    /// Returns the path of an entry, such as `root` or `ns/net`.
    pub fn path(&self, entry: impl AsRef<Path>) -> PathBuf {
        self.0.join(entry)
    }

    /// Reads a file, such as `status`, without its last line break.
    pub fn read(&self, file: &str) -> io::Result<String> {
        read_text(&self.path(file))
    }

    /// Returns the name of its program or thread. The kernel cuts that after 15 bytes, even within a character.
    pub fn name(&self) -> Option<String> {
        self.read("comm").ok()
    }

    /// Returns its state and its times.
    pub fn stat(&self) -> Option<Stat> {
        Stat::parse(&self.read("stat").ok()?)
    }

    /// Returns its threads.
    pub fn threads(&self) -> impl Iterator<Item = Self> + use<> {
        fs::read_dir(self.path("task")).into_iter().flatten().flatten().map(|entry| Self(entry.path()))
    }

    /// Returns the ids of the children of all its threads, also hidden and unreaped ones.
    pub fn children(&self) -> Vec<i32> {
        let mut children = Vec::new();
        for listed in self.threads().filter_map(|thread| thread.read("children").ok()) {
            children.extend(listed.split_whitespace().filter_map(|id| id.parse::<i32>().ok()));
        }
        children
    }

    /// Returns the flags of the descriptor with this name in the entry `fd`.
    pub fn descriptor_flags(&self, number: &OsStr) -> Option<OFlags> {
        let details = read_text(&self.path("fdinfo").join(number)).ok()?;
        u32::from_str_radix(field(&details, "flags")?, 8).ok().map(OFlags::from_bits_retain)
    }

    /// Returns its shared maps.
    pub fn shared_maps(&self) -> io::Result<BTreeSet<SharedMap>> {
        Ok(read_bytes(&self.path("maps"))?.split(|byte| *byte == b'\n').filter_map(SharedMap::parse).collect())
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.0.file_name().unwrap_or_default().display();
        write!(f, "process {id} ({})", self.name().unwrap_or_default().escape_debug())
    }
}

impl Stat {
    /// Parses the file `stat`.
    pub fn parse(text: &str) -> Option<Self> {
        // The second field is the name in parentheses, which can contain any character.
        let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
        let at = |position: usize| fields.get(position - 3);
        let number = |position| at(position)?.parse::<u64>().ok();
        let time = |position| Some(Duration::from_millis(number(position)?.saturating_mul(TICK_MILLIS)));
        let state = at(3)?.bytes().next()?;
        Some(Self {
            state,
            parent: at(4)?.parse().ok()?,
            // A zombie main thread may still have running threads. A process that is being reaped has no threads.
            is_alive: number(20)? > u64::from(state == b'Z'),
            is_exiting: number(9)? & PF_EXITING != 0,
            cpu: time(14)? + time(15)?,
            children_cpu: time(16)? + time(17)?,
            started_by: time(22)? + Duration::from_millis(TICK_MILLIS),
        })
    }
}

impl SharedMap {
    /// Parses a line of the file `maps`. Returns `None` for a private map.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let rights = fields.nth(1).filter(|rights| rights.ends_with(b"s"))?;
        let inode = str::from_utf8(fields.nth(2)?).ok()?.parse().ok()?;
        let path = line.splitn(2, |byte| *byte == b'/').nth(1).filter(|path| !path.ends_with(b" (deleted)"));
        Some(Self {
            inode,
            is_writable: rights.contains(&b'w'),
            path: path.map(|path| OsStr::from_bytes(path).into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(start: &str, threads: u32) -> Stat {
        Stat::parse(&format!("{start} 7 7 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 {threads} 0 99")).unwrap()
    }

    #[test]
    fn stat_is_parsed_regardless_of_the_program_name() {
        let [cpu, children_cpu, started_by] = [110, 150, 1000].map(Duration::from_millis);
        assert_eq!(
            stat("7 (a) Z 1) S 5", 1),
            Stat { state: b'S', parent: 5, is_alive: true, is_exiting: false, cpu, children_cpu, started_by }
        );
        assert_eq!(Stat::parse(""), None);
    }

    #[test]
    fn a_process_is_alive_while_any_thread_is() {
        assert!(!stat("7 (sh) Z 5", 1).is_alive);
        assert!(stat("7 (sh) Z 5", 2).is_alive, "only its main thread has exited");
        assert!(!stat("7 (sh) X 0", 0).is_alive);
    }

    #[test]
    fn only_shared_maps_are_found_and_deleted_ones_have_no_path() {
        let parse = |rights: &str, path: &[u8]| {
            let map =
                SharedMap::parse(&[format!("7f00-7f10 {rights} 00000000 fe:00 42     ").as_bytes(), path].concat())?;
            Some((map.inode, map.is_writable, map.path))
        };
        assert_eq!(parse("rw-s", b"/srv/a \xff"), Some((42, true, Some(OsStr::from_bytes(b"srv/a \xff").into()))));
        assert_eq!(parse("r--s", b"/srv/db"), Some((42, false, Some("srv/db".into()))));
        assert_eq!(parse("rw-s", b"/dev/zero (deleted)"), Some((42, true, None)));
        assert_eq!(parse("rw-p", b"/srv/db"), None);
    }
}
