//! Compares the pages of a version by their hashes, which the mirror mostly has already.

use std::collections::HashMap;
use std::ops::Range;

use cairn_client_files::page_hashes::{PageHash, PageHashes, hash_page};
use cairn_client_files::tree::image::{PAGE, Run};
use rangemap::RangeSet;

use super::{Origin, Versions, common, shifted};
use crate::loaded::LoadedPages;
use crate::mirror::Mirror;
use crate::stamp::Inode;

impl Versions {
    /// Lets the files of a loaded image keep their places, even if the program has renamed them. Call this before the
    /// first [`Versions::advance`].
    pub fn identify(&mut self, mirror: &Mirror, loaded: &LoadedPages) {
        let remaining = loaded.files.iter().filter(|(inode, _)| mirror.contents.contains_key(inode));
        remaining.for_each(|(inode, file)| self.layout.identify(&file.path, (*inode, 0)));
    }

    /// Lets the next patch apply to the loaded version. Reads few pages.
    pub fn set_loaded_parent(&mut self, mirror: &Mirror, loaded: &LoadedPages) {
        let pages = (0..loaded.size.min(self.size).div_ceil(PAGE)).map(|number| (number, self.page(number)));
        let differing = pages.filter(|(number, page)| self.hash(mirror, page) != Some(loaded.hashes.get(*number)));
        let differences = differing.map(|(_, page)| page).collect();
        self.set_parent(loaded.size, differences);
    }

    /// Returns the hashes of all pages, unless the version is too large.
    pub(crate) fn page_hashes(&self, mirror: &Mirror) -> Option<PageHashes> {
        PageHashes::collect(self.size, |number| self.hash(mirror, &self.page(number)).unwrap_or_default())
    }

    /// Returns the place of a file in the image.
    pub(crate) fn runs_of(&self, file: Inode) -> Option<&[Run]> {
        self.layout.runs((file, 0))
    }

    /// Takes those pages out of `changed` that have only moved out of a sidecar, and hashes those that are now in one.
    pub(super) fn skip_moved_pages(&mut self, mirror: &Mirror, changed: &mut RangeSet<u64>) {
        let mut known: HashMap<Range<u64>, PageHash> = std::mem::take(&mut self.in_sidecars).into_iter().collect();
        known.retain(|page, known| {
            if !changed.overlaps(page) {
                return true;
            }
            let Some(now) = self.hash(mirror, page) else { return false };
            if std::mem::replace(known, now) == now && page.end <= self.size {
                changed.remove(page.clone());
            }
            true
        });
        let [main, ..] = mirror.files().map(|file| Some(file?.0));
        let pages = self.origins.iter().filter(|(_, origin)| origin.file != main).map(|(page, _)| page);
        let hash = |page| known.get(page).copied().or_else(|| self.hash(mirror, page));
        self.in_sidecars = pages.filter_map(|page| Some((page.clone(), hash(page)?))).collect();
    }

    fn page(&self, number: u64) -> Range<u64> {
        number * PAGE..self.size.min((number + 1) * PAGE)
    }

    /// Returns the hash of these bytes of the version, or `None` if they cannot be read.
    fn hash(&self, mirror: &Mirror, page: &Range<u64>) -> Option<PageHash> {
        self.known_hash(mirror, page).or_else(|| {
            let mut buffer = Vec::new();
            self.read(mirror, page, &mut buffer).ok().map(|()| hash_page(&buffer))
        })
    }

    /// Returns that hash if the bytes are exactly one page of a file, with any zeros after its end.
    fn known_hash(&self, mirror: &Mirror, page: &Range<u64>) -> Option<PageHash> {
        let mut parts = self.origins.overlapping(page);
        let (bytes, Origin { file, shift }) = parts.next().filter(|(bytes, _)| bytes.start <= page.start)?;
        let content = mirror.contents.get(file.as_ref()?)?;
        let Range { start, end } = shifted(&common(bytes, page), *shift);
        let is_one_page = page.end - page.start <= PAGE && parts.next().is_none();
        let is_same = is_one_page && start.is_multiple_of(PAGE) && end == content.size().min(start + PAGE);
        content.pages.hash_at(start).filter(|_| is_same)
    }
}
