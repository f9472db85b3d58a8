//! Measures local files and a version in the same way, so that they can be compared.

use std::fs::File;
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use cairn_client_files::tree::{Found, Selection, extent, modified, walk_selected};
use cairn_client_protocol::fault::Fault;
use cairn_store::time::WallTime;
use rustix::fs::FileType;
use tar::{Archive, EntryType};

/// The totals of a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// The bytes of data. The holes of the files in a directory do not count.
    pub(super) bytes: u64,
    /// The number of files and links. `None` if they were not counted.
    pub(super) files: Option<u64>,
    /// The latest modification. `None` without a file.
    pub(super) changed: Option<WallTime>,
}

impl Contents {
    pub(super) const EMPTY: Self = Self { bytes: 0, files: Some(0), changed: None };

    /// Adds a file, or the selected files below a directory. They may change meanwhile.
    pub(super) fn add_path(&mut self, path: &Path, selection: &Selection) -> Result<(), Fault> {
        if let Some(stat) = rustix::fs::stat(path).ok().filter(|_| !path.is_dir()) {
            self.add_file(stat.st_size.unsigned_abs(), modified(&stat).tv_sec);
            return Ok(());
        }
        let walked = walk_selected(path, selection, &mut |found| {
            if found.kind() != FileType::Directory {
                self.add_file(data_bytes(found), modified(&found.stat).tv_sec);
            }
            ControlFlow::Continue(())
        });
        walked.map_err(|unread| unread.into_fault(path))
    }

    /// Reads a tar stream to its end.
    pub(super) fn of_tar(mut stream: impl Read) -> io::Result<Self> {
        let mut contents = Self::EMPTY;
        for entry in Archive::new(&mut stream).entries()? {
            let entry = entry?;
            if entry.header().entry_type() != EntryType::Directory {
                contents.add_file(entry.size(), entry.header().mtime()?.try_into().unwrap_or(0));
            }
        }
        io::copy(&mut stream, &mut io::sink())?;
        Ok(contents)
    }

    fn add_file(&mut self, bytes: u64, modified_seconds: i64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.files = self.files.map(|files| files + 1);
        let changed = u64::try_from(modified_seconds).unwrap_or(0).saturating_mul(1000);
        self.changed = self.changed.max(Some(WallTime(changed)));
    }
}

/// Returns an entry's share of the bytes that a save would store. Its blocks would be fewer on a compressing disk.
fn data_bytes(found: &Found<'_>) -> u64 {
    if found.kind() != FileType::RegularFile {
        return 0;
    }
    let size = found.stat.st_size.unsigned_abs();
    let without_holes = |file: File| extent::of(&file, size).iter().map(|extent| extent.length).sum();
    let names = u32::try_from(u128::from(found.stat.st_nlink)).unwrap_or(1).max(1);
    found.open().map_or(size, without_holes) / u64::from(names)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Seek;
    use std::time::{Duration, UNIX_EPOCH};

    use cairn_client_files::tree::pack;

    use super::*;

    #[test]
    fn directory_and_its_version_have_the_same_totals() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir(root.join("inner")).unwrap();
        fs::write(root.join("inner").join("long".repeat(40)), [1; 3000]).unwrap();
        fs::write(root.join("data"), [1; 500]).unwrap();
        fs::hard_link(root.join("data"), root.join("link")).unwrap();
        let hole = File::create(root.join("hole")).unwrap();
        hole.set_len(1 << 30).unwrap();
        hole.set_modified(UNIX_EPOCH + Duration::from_secs(4_000_000_000)).unwrap();

        let mut local = Contents::EMPTY;
        local.add_path(root, &Selection::default()).unwrap();
        assert_eq!(local, Contents { bytes: 3500, files: Some(4), changed: Some(WallTime(4_000_000_000_000)) });
        let mut stream = tempfile::tempfile().unwrap();
        pack(root, &stream, Path::new("stream"), &mut |_| Ok(())).unwrap();
        stream.rewind().unwrap();
        // A sparse file has one block with the map of its data.
        assert_eq!(Contents::of_tar(stream).unwrap(), Contents { bytes: 3500 + 512, ..local });

        local.add_path(&root.join("data"), &Selection::default()).unwrap();
        assert_eq!((local.bytes, local.files), (4000, Some(5)));
    }
}
