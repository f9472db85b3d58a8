//! Cuts as a series of versions, each of which can be written whole or as a patch.
//!
//! A version is never assembled. It is a map from its bytes to their sources: a file of the cut, or the index of an
//! image. Bytes have changed if the map gives them another source than before, or if their source has changed. That
//! one rule covers a plain file, an SQLite database with its log folded in, and a directory.

mod hashes;
mod image;

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use cairn_store::disk::patch_file_header;
use cairn_store::patch::{EDITS_MAX, Edit, PAGE_BYTES, Patch, PatchBuilder};
use cairn_store::segment::Kind;
use rangemap::{RangeMap, RangeSet};

use super::content::data_in;
use super::cut_files::{CutFiles, FileKey};
use super::joint_commit::Journals;
use super::mirror::{Limit, Mirror};
use super::output::check_needed;
use super::stamp::Inode;
use crate::fold::{Commits, DatabaseFile, Folded, Sidecar};
use cairn_client_files::page_hashes::PageHash;
use cairn_client_files::tree::image::{Index, Layout, PAGE};
use cairn_client_files::{BUFFER_BYTES, parts};

/// Size from which a whole version takes the place of its pages in the mirror even on a large disk, in bytes.
const MOVED_BYTES_MIN: u64 = 32 << 20;
/// Number of bytes that are written between two releases of such pages.
const MOVE_STEP_BYTES: u64 = 8 << 20;

/// The kind of a spool file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Spooled {
    Whole,
    Patch,
}

impl Spooled {
    /// Returns whether the pages move out of the mirror while `length` bytes are written, so that the disk holds them once.
    pub(crate) fn moves(self, length: u64, room: u64, is_refilled: bool) -> bool {
        match self {
            // A refilled mirror keeps its pages while there is room, for the next attempt.
            Self::Whole => room < length || length >= MOVED_BYTES_MIN && !is_refilled,
            // The node needs the same room again. Scattered pages are slow to release, so they move only if they must.
            Self::Patch => room / 2 < length,
        }
    }
}

/// Returns the room for moving `length` bytes out of a mirror that holds `stored` bytes. A step is written before its
/// pages are released, and the mirror may also hold pages that stay.
pub(crate) fn room_for_move(length: u64, stored: u64) -> u64 {
    length - stored.min(length).saturating_sub(MOVE_STEP_BYTES)
}

/// The source of a range of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    /// The file. `None` for the index.
    file: Option<Inode>,
    /// The distance from an offset in the version to that in the file. It wraps around.
    shift: u64,
}

/// Bytes without an origin are holes.
type Origins = RangeMap<u64, Origin>;

/// The changed bytes of each source.
type SourceChanges = HashMap<Option<Inode>, RangeSet<u64>>;

/// Bytes of a file that a spool file needs.
pub(super) struct Piece {
    pub(super) file: Inode,
    pub(super) bytes: Range<u64>,
    /// The offset in the spool file.
    pub(super) at: u64,
}

/// The content of a spool file.
pub(super) struct Outline {
    pub(super) length: u64,
    /// The header and the index, with their places.
    pub(super) own: Vec<(Vec<u8>, u64)>,
    pub(super) pieces: Vec<Piece>,
}

/// The version of the last cut, and its changes since the last one that was saved.
#[derive(Debug)]
pub struct Versions {
    size: u64,
    origins: Origins,
    unsaved: RangeSet<u64>,
    layout: Layout<FileKey>,
    /// The hashes of the pages that come from the sidecars of a database. Most of them later move to the database.
    in_sidecars: Vec<(Range<u64>, PageHash)>,
    /// The frames of a database's log.
    commits: Commits,
    journals: Journals,
    /// The journals whose last byte is left out.
    uncommitted: BTreeSet<Inode>,
}

impl Versions {
    /// Starts a series. A directory continues the layout of the image with the index `earlier`, so that the nodes find
    /// few changes in the first version.
    pub fn new(earlier: Option<&Index>) -> Self {
        let (origins, unsaved, in_sidecars, journals, uncommitted) = Default::default();
        Self {
            size: 0,
            origins,
            unsaved,
            layout: earlier.map_or_else(Layout::new, Layout::of),
            in_sidecars,
            commits: Commits::default(),
            journals,
            uncommitted,
        }
    }

    /// Returns the size of the version, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Makes the cut in `mirror` the next version. After an error, later versions must not be saved as patches.
    pub fn advance(&mut self, mirror: &mut Mirror) -> io::Result<()> {
        if mirror.source.kind == Kind::Tree {
            mirror.check_contents()?;
            return self.follow(mirror);
        }
        let changes = mirror.contents.iter_mut().map(|(inode, content)| (Some(*inode), content.pages.take_changes()));
        let changes: SourceChanges = changes.collect();
        let (size, origins) = map_file(mirror, &mut self.commits)?;
        let mut changed = compare(&self.origins, &origins, &changes);
        (self.size, self.origins) = (size, origins);
        self.skip_moved_pages(mirror, &mut changed);
        self.unsaved.extend(changed);
        Ok(())
    }

    /// Returns whether the version equals the last one that was saved.
    pub fn is_saved(&self) -> bool {
        self.unsaved.is_empty()
    }

    /// Records that the version is committed, so that the next patch applies to it.
    pub fn set_saved(&mut self) {
        self.unsaved.clear();
    }

    /// Frees the space that the mirror needs for this version. Of a database, the pages stay that its journal or log
    /// has replaced.
    pub fn release(&self, mirror: &mut Mirror) {
        match mirror.source.kind {
            Kind::Tree => mirror.release_all(),
            Kind::File => mirror.release(self.sources_of(0..self.size)),
        }
    }

    /// Returns the parts of files that make up these bytes of the version.
    fn sources_of(&self, bytes: Range<u64>) -> impl Iterator<Item = (Inode, Range<u64>)> {
        let parts = self.origins.overlapping(bytes.clone());
        parts.filter_map(move |(part, origin)| Some((origin.file?, shifted(&common(part, &bytes), origin.shift))))
    }

    /// Returns the pages in which this version may differ from another one that has `bytes` at `offset`.
    pub fn differences(&self, files: &dyn CutFiles, bytes: &[u8], offset: u64) -> Vec<Range<u64>> {
        let (mut own, compared) = (Vec::new(), offset..self.size.clamp(offset, offset + bytes.len() as u64));
        if compared.is_empty() {
            return Vec::new();
        }
        match self.read(files, &compared, &mut own) {
            Ok(()) => differing_pages(bytes, &own).map(|page| shifted(&page, offset)).collect(),
            // The program has renamed or shortened a file below the mount.
            Err(_) => vec![compared],
        }
    }

    /// Lets the next patch apply to another version, which has `size` bytes and these [`Versions::differences`].
    pub fn set_parent(&mut self, size: u64, differences: RangeSet<u64>) {
        self.unsaved = differences;
        self.unsaved.extend(Some(size.min(self.size)..size.max(self.size)).filter(|end| !end.is_empty()));
    }

    /// Returns the size of the version without its holes.
    pub fn data_bytes(&self) -> u64 {
        self.origins.iter().map(|(bytes, _)| bytes.end - bytes.start).sum()
    }

    /// Returns the patch from the last saved version.
    pub fn patch(&self) -> Patch {
        let mut patch = PatchBuilder::new(self.size, EDITS_MAX);
        for bytes in self.unsaved.iter() {
            for (part, _) in self.origins.overlapping(bytes) {
                patch.push(Edit::hole(bytes.start..part.start));
                patch.push(Edit::data(common(part, bytes)));
            }
            patch.push(Edit::hole(bytes.clone()));
        }
        patch.finish()
    }

    /// Writes the spool file of a patch. Fails before it writes if that does not fit.
    pub fn write_patch(
        &self,
        mirror: &mut Mirror,
        patch: &Patch,
        target: &File,
        must_stop: &Limit<'_>,
    ) -> io::Result<()> {
        let mut buffered = BufWriter::with_capacity(BUFFER_BYTES, target);
        let header = patch_file_header(patch)?;
        let mut header = header.as_slice();
        self.spool(mirror, (Spooled::Patch, patch.data().collect()), target, must_stop, |bytes, _| {
            buffered.write_all(std::mem::take(&mut header)).and_then(|()| buffered.write_all(bytes))
        })?;
        buffered.write_all(header).and_then(|()| buffered.flush())
    }

    /// Works like [`Versions::write_patch`] for the whole version, which becomes a sparse file.
    pub fn write_whole(&self, mirror: &mut Mirror, target: &File, must_stop: &Limit<'_>) -> io::Result<()> {
        target.set_len(self.size)?;
        let pages = |(bytes, _): (&Range<u64>, _)| bytes.start..bytes.end.next_multiple_of(PAGE).min(self.size);
        let data = self.origins.iter().map(pages).collect::<RangeSet<u64>>().into_iter().collect();
        self.spool(mirror, (Spooled::Whole, data), target, must_stop, |bytes, offset| {
            target.write_all_at(bytes, offset)
        })
    }

    /// Works like [`Versions::copy`] for the file `target`, and may [move](Spooled::moves) the pages.
    fn spool(
        &self,
        mirror: &mut Mirror,
        (kind, ranges): (Spooled, Vec<Range<u64>>),
        target: &File,
        must_stop: &Limit<'_>,
        mut take: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let (length, reserve) = (ranges.iter().map(|bytes| bytes.end - bytes.start).sum::<u64>(), mirror.reserve());
        let moves = length > MOVE_STEP_BYTES && kind.moves(length, reserve.room(target)?, mirror.is_refilled());
        reserve.check(target, if moves { room_for_move(length, mirror.stored_bytes()) } else { length })?;
        let (mut written, mut unchecked) = (Vec::new(), 0);
        for bytes in ranges.into_iter().flat_map(parts) {
            self.copy(mirror, std::iter::once(bytes.clone()), must_stop, &mut take)?;
            unchecked += bytes.end - bytes.start;
            written.push(bytes);
            if unchecked >= MOVE_STEP_BYTES {
                let written = std::mem::take(&mut written).into_iter();
                if moves {
                    mirror.release(written.flat_map(|bytes| self.sources_of(bytes)));
                }
                // The program may have taken the room meanwhile.
                reserve.check(target, BUFFER_BYTES as u64)?;
                unchecked = 0;
            }
        }
        Ok(())
    }

    /// Returns the content of the spool file of a patch, or else of the whole version.
    pub fn to_bytes(&self, files: &dyn CutFiles, patch: Option<&Patch>) -> io::Result<Vec<u8>> {
        let (mut bytes, ranges) = self.header_and_ranges(patch)?;
        self.copy(files, ranges.into_iter(), &|| false, |part, _| bytes.write_all(part))?;
        Ok(bytes)
    }

    /// Describes that spool file without reading the state's files.
    pub(super) fn outline(&self, patch: Option<&Patch>) -> io::Result<Outline> {
        let (header, ranges) = self.header_and_ranges(patch)?;
        let (mut pieces, mut length) = (Vec::new(), header.len() as u64);
        let mut own = vec![(header, 0)];
        for range in ranges {
            for (part, Origin { file, shift }) in self.origins.overlapping(&range) {
                let part = common(part, &range);
                let at = length + (part.start - range.start);
                let index = || self.layout.index().get(part.start as usize..part.end as usize).unwrap_or_default();
                match *file {
                    Some(file) => pieces.push(Piece { file, bytes: shifted(&part, *shift), at }),
                    None => own.push((index().to_vec(), at)),
                }
            }
            length += range.end - range.start;
        }
        Ok(Outline { length, own, pieces })
    }

    /// Returns the start of a spool file, and the bytes of the version that follow it.
    fn header_and_ranges(&self, patch: Option<&Patch>) -> io::Result<(Vec<u8>, Vec<Range<u64>>)> {
        Ok(match patch {
            Some(patch) => (patch_file_header(patch)?, patch.data().collect()),
            None => (Vec::new(), std::iter::once(0..self.size).collect()),
        })
    }

    /// Passes the bytes of `ranges` to `take`, in parts and with their offsets.
    fn copy(
        &self,
        files: &dyn CutFiles,
        ranges: impl Iterator<Item = Range<u64>>,
        must_stop: &Limit<'_>,
        mut take: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        for bytes in ranges.flat_map(parts) {
            check_needed(must_stop)?;
            self.read(files, &bytes, &mut buffer)?;
            take(&buffer, bytes.start)?;
        }
        Ok(())
    }

    /// Replaces the content of `buffer` with `bytes` of the version.
    fn read(&self, files: &dyn CutFiles, bytes: &Range<u64>, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.clear();
        buffer.resize((bytes.end - bytes.start) as usize, 0);
        for (part, Origin { file, shift }) in self.origins.overlapping(bytes) {
            let part = common(part, bytes);
            let place = buffer.get_mut((part.start - bytes.start) as usize..(part.end - bytes.start) as usize);
            let (place, offset) = (place.unwrap_or_default(), part.start.wrapping_add(*shift));
            match file {
                Some(file) => files.read(*file, place, offset)?,
                None => self.layout.index().get(offset as usize..).unwrap_or_default().read_exact(place)?,
            }
        }
        Ok(())
    }
}

/// Returns the size and the origins of a single file. The sidecars of an SQLite database are folded into it.
fn map_file(mirror: &Mirror, commits: &mut Commits) -> io::Result<(u64, Origins)> {
    let files @ [main, journal, log] = mirror.files();
    let (_, main) = main.ok_or(ErrorKind::NotFound)?;
    let [journal, log] = [journal, log].map(|file| Some(Mirrored(mirror, file.filter(|_| main.is_database)?.0)));
    let folded = Folded::of(main.size(), journal.as_ref(), log.as_ref(), commits)?;
    let data: RangeSet<u64> = data_in(&main.extents).collect();
    let mut origins = Origins::new();
    for (bytes, (file, shift)) in folded.parts {
        let origin = Origin { file: files.get(file as usize).copied().flatten().map(|(inode, _)| inode), shift };
        match file {
            DatabaseFile::Main => origins.extend(data.overlapping(&bytes).map(|data| (common(data, &bytes), origin))),
            DatabaseFile::Journal | DatabaseFile::Log => origins.insert(bytes, origin),
        }
    }
    Ok((folded.size, origins))
}

/// Returns the bytes that may differ between two versions.
fn compare(old: &Origins, new: &Origins, changes: &SourceChanges) -> RangeSet<u64> {
    let mut changed: RangeSet<u64> = only_in(old, new).flat_map(|(bytes, _)| new.gaps(bytes)).collect();
    for (bytes, origin) in only_in(new, old) {
        let moved = old.overlapping(bytes).filter(|(_, before)| *before != origin);
        changed.extend(moved.map(|(before, _)| common(before, bytes)).chain(old.gaps(bytes)));
    }
    for (bytes, origin) in new.iter() {
        let in_source = shifted(bytes, origin.shift);
        let of_source = changes.get(&origin.file).filter(|changes| !changes.is_empty());
        for change in of_source.iter().flat_map(|changes| changes.overlapping(&in_source)) {
            changed.insert(shifted(&common(change, &in_source), origin.shift.wrapping_neg()));
        }
    }
    changed
}

/// Returns the entries of `one` that `other` lacks. It needs no search, and most entries of two versions are the same.
fn only_in<'a>(one: &'a Origins, other: &'a Origins) -> impl Iterator<Item = (&'a Range<u64>, &'a Origin)> {
    let mut others = other.iter().peekable();
    one.iter().filter(move |entry @ (bytes, _)| {
        while others.next_if(|(earlier, _)| earlier.start < bytes.start).is_some() {}
        others.peek() != Some(entry)
    })
}

/// Returns the pages of `new` that differ from those of `old`.
fn differing_pages<'a>(old: &'a [u8], new: &'a [u8]) -> impl Iterator<Item = Range<u64>> + 'a {
    let pages = (0..).step_by(PAGE_BYTES).zip(new.chunks(PAGE_BYTES));
    let differing = pages.filter(|(at, page)| old.get(*at..at + page.len()) != Some(page));
    differing.map(|(at, page)| at as u64..(at + page.len()) as u64)
}

fn common(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}

fn shifted(bytes: &Range<u64>, shift: u64) -> Range<u64> {
    bytes.start.wrapping_add(shift)..bytes.end.wrapping_add(shift)
}

/// A file in the mirror.
struct Mirrored<'a>(&'a Mirror, Inode);

impl Sidecar for Mirrored<'_> {
    fn size(&self) -> u64 {
        self.0.contents.get(&self.1).map_or(0, |content| content.size())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        CutFiles::read(self.0, self.1, buffer, offset)
    }
}
