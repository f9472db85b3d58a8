//! Finds Cairn's mounts in the kernel's table, without sending a request to any of them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use super::descriptors::proc_path;

/// The table of this process's mounts.
pub(super) const PATH: &str = "/proc/self/mountinfo";
/// File system type of Cairn's mounts.
pub(super) const TYPE: &str = "fuse.cairn";

/// One of Cairn's mounts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    id: u64,
    /// Minor device number, which is also the number of the FUSE connection.
    pub(super) connection: u32,
    pub(super) point: PathBuf,
    pub(super) source: String,
    /// The user who serves it.
    pub(super) user: u32,
}

/// Returns all of Cairn's mounts.
pub(super) fn entries() -> io::Result<Vec<Entry>> {
    Ok(fs::read(PATH)?.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// Returns the topmost mount at `path` and a descriptor of its root, if that mount is Cairn's.
pub(super) fn at(path: &Path) -> Option<(Entry, File)> {
    // A trailing `/.` would make the kernel request the root's permissions.
    let path: PathBuf = path.components().collect();
    let root = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?);
    let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", root.as_raw_fd())).ok()?;
    let id: u64 = details.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()?;
    let point = fs::read_link(proc_path(&root)).ok()?;
    let entry = entries().ok()?.into_iter().find(|entry| entry.id == id && entry.point == point)?;
    Some((entry, root))
}

fn parse(line: &[u8]) -> Option<Entry> {
    let text = |field| str::from_utf8(field).ok();
    let mut fields = line.split(|byte| *byte == b' ');
    let id = text(fields.next()?)?.parse().ok()?;
    let connection = text(fields.nth(1)?)?.strip_prefix("0:")?.parse().ok()?;
    let point = unescape(fields.nth(1)?);
    fields.find(|field| *field == b"-")?;
    let kind = text(fields.next()?)?;
    let source = text(fields.next()?)?.to_owned();
    let user = text(fields.next()?)?.split(',').find_map(|option| option.strip_prefix("user_id="))?.parse().ok()?;
    (kind == TYPE).then_some(Entry { id, connection, point, source, user })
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
    fn a_line_with_escapes_and_optional_fields_is_parsed() {
        let line = br"51 32 0:45 / /a\040b\134040 rw shared:3 master:1 - fuse.cairn cairn-1f rw,user_id=7";
        let expected =
            Entry { id: 51, connection: 45, point: r"/a b\040".into(), source: "cairn-1f".into(), user: 7 };
        assert_eq!(parse(line), Some(expected));
    }

    #[test]
    fn foreign_and_incomplete_lines_are_skipped() {
        for line in ["51 32 0:45 / /a rw - fuse.sshfs fuse.cairn user_id=0", "51 32 0:45 / /a rw - fuse.cairn", ""] {
            assert_eq!(parse(line.as_bytes()), None, "{line}");
        }
    }
}
