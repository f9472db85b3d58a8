//! The table of a process's mounts, in the format of proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Process;

/// The path of the table. `poll` on it reports each change.
pub const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// One line of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// An id that the kernel may reuse after an unmount.
    pub id: u64,
    /// The major and the minor number of its device.
    pub device: (u32, u32),
    /// The directory of the file system that is mounted. It is not `/` for a bind mount.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    /// The device's path, or any name that the file system has chosen.
    pub source: String,
    /// The options of the file system, separated by commas.
    pub options: String,
}

/// Returns all mounts, without a request to any of their file systems.
pub fn mounts() -> io::Result<Vec<Mount>> {
    Process::own().mounts()
}

impl Process {
    /// Works like [`mounts`], in the namespace of this process.
    pub fn mounts(&self) -> io::Result<Vec<Mount>> {
        Ok(fs::read(self.path("mountinfo"))?.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect())
    }
}

impl Mount {
    /// Parses one line of the table.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let text = |field| String::from_utf8_lossy(field).into_owned();
        let mut fields = line.split(|byte| *byte == b' ');
        let id = text(fields.next()?).parse().ok()?;
        let (major, minor) = str::from_utf8(fields.nth(1)?).ok()?.split_once(':')?;
        let device = (major.parse().ok()?, minor.parse().ok()?);
        let root = unescape(fields.next()?);
        let point = unescape(fields.next()?);
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1).map(text);
        Some(Self { id, device, root, point, kind: rest.next()?, source: rest.next()?, options: rest.next()? })
    }

    /// Returns the path at which the `other` mount has the entry that this one has at `path`, unless a third covers it.
    pub fn translate(&self, path: &Path, other: &Self) -> Option<PathBuf> {
        let inner = self.root.join(path.strip_prefix(&self.point).ok()?);
        let below = inner.strip_prefix(&other.root).ok().filter(|_| self.device == other.device)?;
        Some(other.point.join(below))
    }
}

/// Decodes octal escapes, such as `\040` for a space.
fn unescape(field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    let mut bytes = field.iter().copied();
    while let Some(byte) = bytes.next() {
        path.push(match byte {
            b'\\' => bytes.by_ref().take(3).fold(0, |code, digit| (code << 3) | (digit & 7)),
            plain => plain,
        });
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_escapes_raw_bytes_and_optional_fields_is_parsed() {
        let line = b"51 32 0:45 / /a\\040b\\134040\xff rw shared:3 master:1 - fuse.cairn cairn-1f rw,user_id=7";
        let expected = Mount {
            id: 51,
            device: (0, 45),
            root: "/".into(),
            point: OsString::from_vec(b"/a b\\040\xff".into()).into(),
            kind: "fuse.cairn".into(),
            source: "cairn-1f".into(),
            options: "rw,user_id=7".into(),
        };
        assert_eq!(Mount::parse(line), Some(expected));
    }

    #[test]
    fn a_path_is_translated_only_to_a_mount_that_contains_its_entry() {
        let mount = |fields| Mount::parse(format!("5 3 {fields} rw - ext4 disk rw").as_bytes()).unwrap();
        let others = ["8:1 / /srv", "8:1 /shop/db/state /s", "8:1 /shop/d /s", "8:2 / /"].map(mount);
        let paths = others.map(|other| mount("8:1 /shop/db /data").translate("/data/state".as_ref(), &other));
        assert_eq!(paths, [Some("/srv/shop/db/state".into()), Some("/s".into()), None, None]);
    }

    #[test]
    fn a_source_may_be_empty_but_not_missing() {
        let lines = ["5 3 0:4 / /a rw - tmpfs  rw", "5 3 0:4 / /a rw - tmpfs", ""];
        assert_eq!(lines.map(|line| Mount::parse(line.as_bytes()).is_some()), [true, false, false]);
    }
}
