//! Lists the entries in a version of a directory, which is a tar stream or an image, without reading their data.

use std::io::{self, Read, Seek, SeekFrom};

use cairn_store::disk::ReadAt;
use tar::Archive;

use super::accounts::Account;
use super::entry::{Extras, What, bad};
use super::extent::{self, Extent};
use super::image::{self, Body, Index, MAGIC_BYTES, is_image};
use super::walk::walk_order;
use crate::parts;

/// The size of a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of files and links.
    pub files: u64,
    /// The data in those files, in bytes. Holes do not count.
    pub bytes: u64,
}

impl Totals {
    /// Returns whether over half of the files or bytes of `before` are gone.
    pub fn has_lost_half_of(self, before: Self) -> bool {
        self.files.saturating_mul(2) < before.files || self.bytes.saturating_mul(2) < before.bytes
    }
}

/// The entries of one version.
pub struct Inventory<'a> {
    version: &'a dyn ReadAt,
    /// The entries in the order of a walk.
    items: Vec<Item>,
}

struct Item {
    summary: Summary,
    /// The ascending extents of a file, each with its offset in the version.
    data: Vec<(Extent, u64)>,
}

/// An entry without its time, its extended attributes and its data.
#[derive(PartialEq, Eq)]
struct Summary {
    path: Vec<u8>,
    /// The type. Each file counts as sparse, and so has its size here.
    what: What,
    mode: u32,
    owner: Option<(Account, Account)>,
}

impl<'a> Inventory<'a> {
    /// Reads the index of an image, or the headers of a stream. Blocks.
    pub fn read(version: &'a dyn ReadAt) -> io::Result<Self> {
        let mut start = [0; MAGIC_BYTES];
        version.read_exact_at(&mut start, 0)?;
        let reader = Reader { version, at: 0 };
        let mut items = if is_image(&start) { of_image(reader)? } else { of_stream(reader)? };
        items.sort_by(|one, other| walk_order(&one.summary.path, &other.summary.path));
        Ok(Self { version, items })
    }

    /// Counts the files and their bytes.
    pub fn totals(&self) -> Totals {
        let extents = self.items.iter().flat_map(|item| &item.data);
        Totals {
            files: self.items.iter().filter(|item| item.summary.what != What::Folder).count() as u64,
            bytes: extents.fold(0, |sum, (extent, _)| sum.saturating_add(extent.length)),
        }
    }

    /// Returns whether both versions have the same entries with the same modes, owners and bytes. Blocks.
    pub fn has_same_content(&self, other: &Inventory<'_>) -> io::Result<bool> {
        if !self.items.iter().map(|item| &item.summary).eq(other.items.iter().map(|item| &item.summary)) {
            return Ok(false);
        }
        for (mine, theirs) in self.items.iter().zip(&other.items) {
            // One form may have a hole where the other has zeros.
            let differ = !mine.extents().eq(theirs.extents());
            let further = theirs.extents().filter(|_| differ);
            for Extent { offset, length } in mine.extents().chain(further) {
                for part in parts(offset..offset.saturating_add(length)) {
                    if mine.read(self.version, &part)? != theirs.read(other.version, &part)? {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }
}

impl Item {
    fn extents(&self) -> impl Iterator<Item = Extent> {
        self.data.iter().map(|(extent, _)| *extent)
    }

    /// Reads a part of the file.
    fn read(&self, version: &dyn ReadAt, part: &std::ops::Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (part.end - part.start) as usize];
        let end_of = |extent: &Extent| extent.offset.saturating_add(extent.length);
        let first = self.data.partition_point(|(extent, _)| end_of(extent) <= part.start);
        for (extent, at) in self.data.iter().skip(first).take_while(|(extent, _)| extent.offset < part.end) {
            let (from, to) = (extent.offset.max(part.start), end_of(extent).min(part.end));
            let target = bytes.get_mut((from - part.start) as usize..to.saturating_sub(part.start) as usize);
            version.read_exact_at(target.unwrap_or_default(), at.saturating_add(from - extent.offset))?;
        }
        Ok(bytes)
    }
}

fn of_image(mut reader: Reader<'_>) -> io::Result<Vec<Item>> {
    let size = reader.version.size();
    let item = |entry: &image::Entry| {
        let (size, runs) = entry.file().unwrap_or_default();
        let what = match &entry.body {
            Body::Folder => What::Folder,
            Body::File { .. } => What::File { sparse: Some(size) },
            Body::Symlink(target) => What::Symlink(target.clone()),
            Body::Link(target) => What::Link(target.clone()),
        };
        let data = runs.iter().map(|run| {
            let bytes = run.bytes(size);
            (Extent { offset: bytes.start, length: bytes.end - bytes.start }, run.place(size).start)
        });
        let (mode, owner) = (entry.attributes.mode, entry.attributes.owner.clone());
        Item { summary: Summary { path: entry.path.clone(), what, mode, owner }, data: data.collect() }
    };
    Ok(Index::read(&mut reader, size)?.entries().iter().map(item).collect())
}

fn of_stream(reader: Reader<'_>) -> io::Result<Vec<Item>> {
    let (mut items, mut extras) = (Vec::new(), Extras::default());
    for read in Archive::new(reader).entries_with_seek()?.raw(true) {
        let mut data = read?;
        let (header, start, stored) = (data.header().clone(), data.raw_file_position(), data.size());
        let Some(entry) = extras.take(&header, &mut data)? else { continue };
        let (what, (extents, map_bytes)) = match entry.what {
            What::File { sparse: Some(size) } => (entry.what, extent::read(&mut data, size)?),
            What::File { sparse: None } => {
                (What::File { sparse: Some(stored) }, (vec![Extent { offset: 0, length: stored }], 0))
            }
            what => (what, Default::default()),
        };
        let data = extents.into_iter().scan(start.saturating_add(map_bytes), |at, extent| {
            Some((extent, std::mem::replace(at, at.saturating_add(extent.length))))
        });
        let (mode, owner) = (entry.attributes.mode, entry.attributes.owner);
        items.push(Item { summary: Summary { path: entry.path, what, mode, owner }, data: data.collect() });
    }
    Ok(items)
}

struct Reader<'a> {
    version: &'a dyn ReadAt,
    at: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.version.size().saturating_sub(self.at).min(buffer.len() as u64) as usize;
        self.version.read_exact_at(buffer.get_mut(..length).unwrap_or_default(), self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}

impl Seek for Reader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
            SeekFrom::End(by) => self.version.size().checked_add_signed(by),
        };
        self.at = at.filter(|at| *at <= self.version.size()).ok_or_else(|| bad("an entry beyond its end"))?;
        Ok(self.at)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::{FileExt, PermissionsExt};
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn content_includes_bytes_and_modes_but_neither_times_nor_holes() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("sparse")).unwrap();
        file.write_all_at(b"a", 1 << 20).unwrap();
        fs::write(dir.path().join("n".repeat(200)), "long name").unwrap();
        let pack = || {
            let stream = tempfile::NamedTempFile::new().unwrap();
            crate::tree::pack(dir.path(), stream.as_file(), stream.path(), &mut |_| Ok(())).unwrap();
            fs::read(stream).unwrap()
        };
        let first = pack();
        let first = Inventory::read(&first).unwrap();
        assert_eq!(first.totals().files, 2);
        let is_same = || first.has_same_content(&Inventory::read(&pack()).unwrap()).unwrap();

        file.write_all_at(&[0; 8192], 0).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(is_same());
        for (offset, original) in [(0, 0), (1 << 20, b'a')] {
            file.write_all_at(b"b", offset).unwrap();
            assert!(!is_same());
            file.write_all_at(&[original], offset).unwrap();
        }
        file.set_permissions(PermissionsExt::from_mode(0o400)).unwrap();
        assert!(!is_same());
    }
}
