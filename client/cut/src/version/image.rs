//! The versions of a directory. A mirror supplies all entries for each, and a listing only those that have changed.

use std::collections::HashMap;
use std::io;

use cairn_client_files::tree::image::{Entry, FileData, Index, PAGE, Placed, Run};
use cairn_client_files::tree::shown;
use cairn_client_protocol::limits::check_size;
use rangemap::RangeSet;

use super::{Origin, Origins, SourceChanges, Versions, compare};
use crate::content::pages_in;
use crate::cut_files::{CutFiles, FileKey, ListedFiles, Revision};
use crate::joint_commit::Journals;
use crate::mirror::Mirror;
use crate::stamp::Inode;

impl Versions {
    /// Starts a series with the image from which a directory was loaded. The caller vouches that the files in `listing`
    /// have not changed since, so none of them is read. Returns `None` if one of them is not listed.
    pub fn of_loaded(index: &Index, listing: &mut dyn ListedFiles) -> Option<Self> {
        let files = index.entries().iter().filter(|entry| entry.file().is_some());
        let files: Option<Vec<_>> = files.map(|entry| Some((entry, listing.inode_at(shown(&entry.path))?))).collect();
        let mut versions = Self::new(Some(index));
        versions.origins = versions.origins_of(files?.into_iter());
        listing.set_bytes_saved();
        versions.follow(listing).ok()?;
        Some(versions)
    }

    /// Works like [`Versions::advance`] for a listing, at a cost that follows its changes.
    pub fn follow(&mut self, listing: &mut dyn ListedFiles) -> io::Result<()> {
        let Revision { is_whole, paths, mut inodes, overwritten, bytes } = listing.take_revision();
        let mut changes: SourceChanges = bytes.into_iter().map(|(file, bytes)| (Some(file), bytes)).collect();
        // The end of a joint commit changes the version of its journals, but not their files.
        inodes.extend(&self.uncommitted);
        if !is_whole && !self.origins.is_empty() {
            for (file, (path, modified)) in overwritten {
                if !inodes.contains(&file) && self.layout.touch(&path, modified) {
                    let written = changes.get(&Some(file)).into_iter().flat_map(RangeSet::iter);
                    self.unsaved.extend(written.flat_map(|bytes| self.layout.places((file, 0), bytes)));
                } else {
                    inodes.insert(file);
                }
            }
            let files: Vec<FileKey> = inodes.iter().map(|inode| (*inode, 0)).collect();
            let mut old = self.origins_of(std::iter::empty());
            for run in files.iter().flat_map(|file| self.layout.runs(*file)) {
                let parts = self.origins.overlapping(run.at * PAGE..(run.at + run.count) * PAGE);
                old.extend(parts.map(|(bytes, origin)| (bytes.clone(), *origin)));
            }
            let mut entries = listing.entries_of(&inodes);
            let paths: Vec<_> =
                paths.into_iter().chain(entries.iter().map(|(entry, _)| entry.path.clone())).collect();
            inodes.iter().for_each(|inode| self.journals.remove(*inode));
            if self.layout.replace(&paths, &files, &mut entries).is_ok_and(|fits| fits)
                && self.find_uncommitted(&entries, listing).is_ok()
                && self.uncommitted.is_subset(&inodes)
            {
                old.iter().for_each(|(bytes, _)| self.origins.remove(bytes.clone()));
                return self.add_origins(&old, &entries, &mut changes);
            }
        }
        self.lay_out(listing.entries(), changes, listing)
    }

    /// Makes a directory with exactly these entries the next version.
    pub(super) fn lay_out(
        &mut self,
        mut entries: Vec<Placed<FileKey>>,
        mut changes: SourceChanges,
        files: &dyn CutFiles,
    ) -> io::Result<()> {
        let old = std::mem::take(&mut self.origins);
        self.layout.update(&mut entries)?;
        self.journals = Journals::default();
        self.find_uncommitted(&entries, files)?;
        self.add_origins(&old, &entries, &mut changes)
    }

    /// Adds the journals among `entries` to the known ones, and finds those of an unfinished joint commit.
    fn find_uncommitted(&mut self, entries: &[Placed<FileKey>], files: &dyn CutFiles) -> io::Result<()> {
        files_in(entries).for_each(|(entry, inode)| self.journals.add(entry, inode));
        self.uncommitted = self.journals.uncommitted(files)?;
        Ok(())
    }

    /// Adds the origins of the index and of `entries`, which succeed the `old` ones. Fails if the version is too large.
    fn add_origins(
        &mut self,
        old: &Origins,
        entries: &[Placed<FileKey>],
        changes: &mut SourceChanges,
    ) -> io::Result<()> {
        let new = self.origins_of(files_in(entries));
        changes.insert(None, self.layout.take_changes());
        self.unsaved.extend(compare(old, &new, changes));
        self.origins.extend(new);
        let end = self.origins.last_range_value().map_or(0, |(bytes, _)| bytes.end.next_multiple_of(PAGE));
        // The last page may hold only a byte that is left out.
        let runs = self.uncommitted.iter().flat_map(|journal| self.layout.runs((*journal, 0)));
        self.size = runs.map(|run| (run.at + run.count) * PAGE).fold(end, u64::max);
        check_size("the directory", self.size).map_err(io::Error::other)
    }

    /// Returns the origins of the index and of these files.
    fn origins_of<'a>(&self, files: impl Iterator<Item = (&'a Entry, Inode)>) -> Origins {
        let mut origins = Origins::new();
        origins.insert(0..self.layout.index().len() as u64, Origin { file: None, shift: 0 });
        for (entry, file) in files {
            let (size, runs) = entry.file().unwrap_or_default();
            let origin =
                |run: &Run| Origin { file: Some(file), shift: (run.page * PAGE).wrapping_sub(run.at * PAGE) };
            origins.extend(runs.iter().map(|run| (run.place(size), origin(run))));
            if let Some(last) = runs.last().filter(|_| self.uncommitted.contains(&file)) {
                let end = last.place(size).end;
                origins.remove(end - 1..end);
            }
        }
        origins
    }
}

fn files_in(entries: &[Placed<FileKey>]) -> impl Iterator<Item = (&Entry, Inode)> {
    entries.iter().filter_map(|(entry, file)| Some((entry, file.as_ref()?.key.0)))
}

/// Returns the entries of the directory in a mirror.
pub(super) fn entries_of(mirror: &mut Mirror) -> io::Result<Vec<Placed<FileKey>>> {
    let mut names: HashMap<Inode, u32> = HashMap::new();
    let mut entries = Vec::new();
    for (entry, inode) in mirror.list()? {
        let file = entry.file().and(mirror.contents.get(&inode)).map(|content| {
            let earlier = *names.entry(inode).and_modify(|earlier| *earlier += 1).or_default();
            FileData { key: (inode, earlier), pages: pages_in(&content.extents) }
        });
        entries.push((entry, file));
    }
    Ok(entries)
}
