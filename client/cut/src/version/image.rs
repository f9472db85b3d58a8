//! The versions of a directory. Each costs only the entries that have changed, unless the index must grow.

use std::collections::{BTreeSet, HashSet};
use std::io;

use cairn_client_files::sqlite::JOURNAL;
use cairn_client_files::tree::image::{FileData, Index, PAGE, Placed, Run};
use cairn_client_files::tree::shown;
use cairn_client_protocol::limits::check_size;

use super::{Origin, Origins, SourceChanges, Versions, compare};
use crate::cut_files::{CutFiles, FileKey, ListedFiles, RevisedFiles, Revision, Written};
use crate::joint_commit::Journals;
use crate::stamp::Inode;

impl Versions {
    /// Starts a series with the image from which a directory was loaded. The caller vouches that the files in `listing`
    /// have not changed since, so none of them is read. Returns `None` if one of them is not listed.
    pub fn of_loaded(index: &Index, listing: &mut dyn ListedFiles) -> Option<Self> {
        let mut versions = Self::new(Some(index));
        versions.origins = versions.origins_of_index();
        for entry in index.entries() {
            if let Some((size, runs)) = entry.file() {
                let file = listing.inode_at(shown(&entry.path))?;
                versions.origins.extend(runs.iter().map(|run| (run.place(size), origin_of(file, run))));
            }
        }
        listing.set_bytes_saved();
        versions.follow(listing).ok()?;
        Some(versions)
    }

    /// Works like [`Versions::advance`] for any directory.
    pub fn follow(&mut self, files: &mut dyn RevisedFiles) -> io::Result<()> {
        let Revision { is_whole, is_rewritten, paths, mut inodes, written, bytes } = files.take_revision();
        let mut changes: SourceChanges = bytes.into_iter().map(|(file, bytes)| (Some(file), bytes)).collect();
        if is_rewritten {
            self.unsaved.extend(std::mem::take(&mut self.origins).into_iter().map(|(bytes, _)| bytes));
        }
        // The end of a joint commit changes the version of its journals, but not their files.
        inodes.extend(&self.uncommitted);
        if !is_whole && !self.origins.is_empty() {
            for (file, written) in written {
                if !inodes.contains(&file) && self.add_written(file, written, &changes).is_none() {
                    inodes.insert(file);
                }
            }
            if self.replace(paths, &inodes, &mut changes, files)? {
                return Ok(());
            }
        }
        let old = std::mem::take(&mut self.origins);
        self.layout.update(&|| files.entries())?;
        self.journals = Journals::default();
        self.find_uncommitted(files.entries(), files)?;
        self.add_origins(&old, files.entries(), &mut changes)
    }

    /// Follows the writes to a file without a look at its other pages. Returns `None` if it must be laid out again.
    fn add_written(
        &mut self,
        file: Inode,
        Written { entry, pages, has_grown }: Written,
        changes: &SourceChanges,
    ) -> Option<()> {
        let key = (file, 0);
        // A write to a journal may begin a joint commit.
        let (size, _) = entry.file().filter(|_| !entry.path.ends_with(JOURNAL.as_bytes()))?;
        if has_grown || !self.layout.touch(&entry.path, entry.modified) {
            self.layout.add([(entry, Some(FileData { key, pages }))]).ok().filter(|fits| *fits)?;
        }
        let changed = changes.get(&Some(file))?.iter().map(|bytes| bytes.start / PAGE..bytes.end.div_ceil(PAGE));
        for run in changed.flat_map(|pages| self.layout.runs_within(key, pages)) {
            self.origins.insert(run.place(size), origin_of(file, &run));
            self.unsaved.insert(run.place(size));
        }
        Some(())
    }

    /// Lays out only these inodes again, and drops those of `paths` that are gone. Returns false if that does not suffice.
    fn replace(
        &mut self,
        paths: HashSet<Vec<u8>>,
        inodes: &BTreeSet<Inode>,
        changes: &mut SourceChanges,
        files: &dyn RevisedFiles,
    ) -> io::Result<bool> {
        let keys_of = |inode| (0..).map(move |nth| (inode, nth)).take_while(|key| self.layout.runs(*key).is_some());
        let keys: Vec<FileKey> = inodes.iter().copied().flat_map(keys_of).collect();
        let mut old = self.origins_of_index();
        for run in keys.iter().filter_map(|key| self.layout.runs(*key)).flatten() {
            let parts = self.origins.overlapping(run.at * PAGE..(run.at + run.count) * PAGE);
            old.extend(parts.map(|(bytes, origin)| (bytes.clone(), *origin)));
        }
        let entries = files.entries_of(inodes);
        let entries = || entries.iter().cloned();
        inodes.iter().for_each(|inode| self.journals.remove(*inode));
        let suffices = self.layout.replace(paths.into_iter(), &keys, &entries).is_ok_and(|fits| fits)
            && self.find_uncommitted(entries(), files).is_ok()
            && self.uncommitted.is_subset(inodes);
        if suffices {
            old.iter().for_each(|(bytes, _)| self.origins.remove(bytes.clone()));
            self.add_origins(&old, entries(), changes)?;
        }
        Ok(suffices)
    }

    /// Adds the journals among `entries` to the known ones, and finds those of an unfinished joint commit.
    fn find_uncommitted(
        &mut self,
        entries: impl Iterator<Item = Placed<FileKey>>,
        files: &dyn CutFiles,
    ) -> io::Result<()> {
        for (entry, file) in entries {
            file.into_iter().for_each(|file| self.journals.add(&entry, file.key.0));
        }
        self.uncommitted = self.journals.uncommitted(files)?;
        Ok(())
    }

    /// Adds the origins of the index and of `entries`, which succeed the `old` ones. Fails if the version is too large.
    fn add_origins(
        &mut self,
        old: &Origins,
        entries: impl Iterator<Item = Placed<FileKey>>,
        changes: &mut SourceChanges,
    ) -> io::Result<()> {
        let mut new = self.origins_of_index();
        for (size, key @ (file, _)) in entries.filter_map(|(entry, file)| Some((entry.file()?.0, file?.key))) {
            let runs = self.layout.runs(key).unwrap_or_default();
            new.extend(runs.iter().map(|run| (run.place(size), origin_of(file, run))));
            if let Some(last) = runs.last().filter(|_| self.uncommitted.contains(&file)) {
                let end = last.place(size).end;
                new.remove(end - 1..end);
            }
        }
        changes.insert(None, self.layout.take_changes());
        self.unsaved.extend(compare(old, &new, changes));
        self.origins.extend(new);
        let end = self.origins.last_range_value().map_or(0, |(bytes, _)| bytes.end.next_multiple_of(PAGE));
        // The last page may hold only a byte that is left out.
        let runs = self.uncommitted.iter().filter_map(|journal| self.layout.runs((*journal, 0))).flatten();
        self.size = runs.map(|run| (run.at + run.count) * PAGE).fold(end, u64::max);
        check_size("the directory", self.size).map_err(io::Error::other)
    }

    fn origins_of_index(&self) -> Origins {
        Origins::from_iter([(0..self.layout.index().len() as u64, Origin { file: None, shift: 0 })])
    }
}

fn origin_of(file: Inode, run: &Run) -> Origin {
    Origin { file: Some(file), shift: (run.page * PAGE).wrapping_sub(run.at * PAGE) }
}
