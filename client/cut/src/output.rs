//! The cut in a mirror: its entries, its tar stream and its durability.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_agent::host::Fingerprint;
use cairn_client_files::page_hashes::{hash_page, secret_hasher};
use cairn_client_files::sqlite;
use cairn_client_files::tree::image::{self, Entry, FileData, Index, PAGE, Placed};
use cairn_client_files::tree::sync::{SYNCED_ALONE_MAX, sync_tree};
use cairn_client_files::tree::walk::{followed, open_root};
use cairn_client_files::tree::{TarStream, Warnings, shown};
use cairn_store::attributes::Attributes as Stored;
use cairn_store::disk::open_regular;
use cairn_store::segment::Kind;

use super::content::{Content, pages_in};
use super::cut_files::{CutFiles, Entries, FileKey, RevisedFiles, Revision};
use super::entries::{Body, MirrorEntry};
use super::joint_commit::Journals;
use super::mirror::{Limit, Mirror};
use super::stamp::{FileStamp, Inode};

/// Bytes of a tar stream for each entry besides its data, unless its name is long.
const ENTRY_BYTES: u64 = 1024;

impl Mirror {
    /// Returns the fingerprint of what the last scan has found.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut hasher = secret_hasher();
        let mut encoded = Vec::new();
        for entry in self.entries.iter() {
            let FileStamp { size, modified, .. } = entry.stamp;
            let content = self.content(entry).ok();
            let (attributes, target) = match &entry.body {
                Body::Folder(attributes) => (Some(&**attributes), None),
                Body::Link(link) => (Some(&link.attributes), Some(&link.target)),
                Body::File | Body::Special(_) => (content.map(|content| &*content.attributes), None),
            };
            let data = content.map(|content| (size, content.hash));
            // Encoding these types into memory cannot fail.
            let _ = bincode::serialize_into(&mut encoded, &(&entry.path, modified, attributes, target, data));
            hasher.update(encoded.drain(..).as_slice());
        }
        Fingerprint(hasher.digest128())
    }

    /// Takes the warnings about the last version that was written.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Writes the cut of a directory as a tar stream. Outside a joint commit, `tree::pack` gives the same bytes.
    pub fn write_tree(&mut self, target: &File, must_stop: &Limit<'_>) -> io::Result<()> {
        let mut stream = TarStream::new(target);
        let mut journals = Journals::default();
        self.check_contents()?;
        let data: u64 = self.contents.values().map(|content| content.data_bytes()).sum();
        self.reserve().check(target, data + self.entries.len() as u64 * ENTRY_BYTES)?;
        self.list(|_| true).for_each(|(entry, inode)| journals.add(&entry, inode));
        let uncommitted = journals.uncommitted(self)?;
        for (entry, inode) in self.list(|_| true) {
            let content = self.contents.get(&inode);
            stream.add(&entry, content.map_or(&[], |content| &content.extents), |buffer, offset| {
                check_needed(must_stop)?;
                let content = content.ok_or(ErrorKind::NotFound)?;
                CutFiles::read(self, inode, buffer, offset)?;
                if uncommitted.contains(&inode)
                    && offset + buffer.len() as u64 == content.size()
                    && let Some(last) = buffer.last_mut()
                {
                    *last = 0;
                }
                Ok(())
            })?;
        }
        stream.finish()
    }

    /// Checks that each file of a directory has its content, and collects the warnings about the other entries.
    pub(super) fn check_contents(&mut self) -> io::Result<()> {
        let mut warnings = Warnings::default();
        for entry in self.entries.iter() {
            match &entry.body {
                Body::File => {
                    if self.content(entry)?.is_database && self.excludes_log_of(shown(&entry.path)) {
                        warnings.without_log.add(shown(&entry.path));
                    }
                }
                Body::Link(link) if link.leads_out => warnings.outside.add(shown(&entry.path)),
                Body::Special(kind) => warnings.add_special(*kind, shown(&entry.path)),
                Body::Folder(_) | Body::Link(_) => {}
            }
        }
        self.warnings = warnings.messages(&self.source.path);
        Ok(())
    }

    /// Returns whether the database at this relative path has a log or a journal that is not saved.
    fn excludes_log_of(&self, database: &Path) -> bool {
        let [journal, log, _index] = sqlite::sidecars(database);
        let is_left_out =
            |file: &PathBuf| !self.source.selection.includes_file(file) && self.source.path.join(file).exists();
        [journal, log].iter().any(is_left_out)
    }

    /// Returns the checked entries of some inodes as they are saved, each with its inode. Files have no runs yet.
    fn list(&self, is_wanted: impl Fn(&Inode) -> bool) -> impl Iterator<Item = (Entry, Inode)> {
        let mut first_names: HashMap<Inode, &[u8]> = HashMap::new();
        self.entries.iter().filter(move |entry| is_wanted(&entry.stamp.inode)).filter_map(move |entry| {
            let MirrorEntry { path, stamp, .. } = entry;
            let (attributes, mut body) = match &entry.body {
                Body::Folder(attributes) => (&**attributes, image::Body::Folder),
                Body::Link(link) => (&link.attributes, image::Body::Symlink(link.target.clone())),
                Body::File => {
                    (&*self.content(entry).ok()?.attributes, image::Body::File { size: stamp.size, runs: Vec::new() })
                }
                Body::Special(_) => return None,
            };
            // A followed link is not one of the inode's names.
            if entry.has_names && !entry.is_followed {
                let first = *first_names.entry(stamp.inode).or_insert(path);
                if *first != **path {
                    body = image::Body::Link(first.to_vec());
                }
            }
            let attributes = attributes.clone();
            Some((Entry { path: path.to_vec(), modified: stamp.modified_at(), attributes, body }, stamp.inode))
        })
    }

    /// Works like [`Mirror::list`] for an image.
    fn place(&self, is_wanted: impl Fn(&Inode) -> bool) -> impl Iterator<Item = Placed<FileKey>> {
        let mut names: HashMap<Inode, u32> = HashMap::new();
        self.list(is_wanted).map(move |(entry, inode)| {
            let file = entry.file().and(self.contents.get(&inode)).map(|content| {
                let earlier = *names.entry(inode).and_modify(|earlier| *earlier += 1).or_default();
                FileData { key: (inode, earlier), pages: pages_in(&content.extents) }
            });
            (entry, file)
        })
    }

    /// Returns the attributes of a single file.
    pub fn describe_file(&mut self) -> io::Result<Stored> {
        let [file, ..] = self.files();
        let attributes = (*file.ok_or(ErrorKind::NotFound)?.1.attributes).clone();
        attributes.describe(&self.source.path, &mut self.warnings)
    }

    /// Returns a single file, its rollback journal and its write-ahead log, as far as they exist.
    pub(super) fn files(&self) -> [Option<(Inode, &Content)>; 3] {
        self.source.files().map(|path| {
            let name = path.file_name()?.as_bytes();
            let entry = self.entries.iter().find(|entry| *entry.path == *name)?;
            Some((entry.stamp.inode, self.content(entry).ok()?))
        })
    }

    fn content(&self, entry: &MirrorEntry) -> io::Result<&Content> {
        Ok(self.contents.get(&entry.stamp.inode).ok_or(ErrorKind::NotFound)?)
    }

    /// Spares the next sync the entries that a load has made durable before the time `at`, counted from 1970. A sync of
    /// the whole file system would also wait for the mirror.
    pub fn set_loaded(&mut self, index: &Index, at: Duration) {
        self.entries.set_synced(|MirrorEntry { path, stamp, is_followed, .. }| {
            let is_durable = !is_followed
                && stamp.is_settled(at, false)
                && index.entry(path).is_some_and(|loaded| loaded.modified == stamp.modified_at())
                && self.contents.get(&stamp.inode).is_none_or(|file| !file.may_hide_changes());
            if is_durable {
                self.unsynced.remove(&stamp.inode);
            }
            is_durable
        });
    }

    /// Makes the state itself durable, as far as it has changed between the last call and this cut.
    pub fn sync_source(&mut self) -> io::Result<()> {
        let with_data = self.entries.iter().filter(|entry| matches!(entry.body, Body::File | Body::Folder(_)));
        let changed: Vec<&MirrorEntry> =
            with_data.filter(|entry| !entry.is_synced || self.unsynced.contains(&entry.stamp.inode)).collect();
        let is_tree = self.source.kind == Kind::Tree;
        let mut is_complete = changed.len() <= SYNCED_ALONE_MAX;
        for entry in &changed {
            if is_complete || entry.is_followed {
                is_complete &= self.sync_entry(entry)?;
            }
        }
        if is_tree && !is_complete {
            sync_tree(&self.source.path, &open_root(&self.source.path)?)?;
        }
        for entry in changed {
            // A store between the read and the sync has left no trace. All later ones change the stamp.
            let may_be_mapped = |content: &&mut Box<Content>| !content.is_database && content.log.is_none();
            if let Some(content) = self.contents.get_mut(&entry.stamp.inode).filter(may_be_mapped) {
                content.distrust();
            }
        }
        self.entries.set_synced(|_| true);
        self.unsynced = HashSet::new();
        Ok(())
    }

    /// Makes one entry durable. Returns false if the program has removed or renamed it since the cut.
    fn sync_entry(&self, entry: &MirrorEntry) -> io::Result<bool> {
        let path = self.path_of(&entry.path);
        let opened = match entry.body {
            Body::Folder(_) if entry.is_followed => open_root(&followed(&path)),
            Body::Folder(_) => open_root(&path),
            _ if entry.is_followed => path.canonicalize().and_then(|path| open_regular(&path)),
            _ => open_regular(&path),
        };
        match opened.map(|file| file.sync_all()) {
            // Some file systems cannot sync a directory.
            Ok(Err(error)) if error.kind() != ErrorKind::InvalidInput => Err(error),
            synced => Ok(synced.is_ok()),
        }
    }
}

impl CutFiles for Mirror {
    fn read(&self, file: Inode, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let content = self.contents.get(&file).ok_or(ErrorKind::NotFound)?;
        let original = LazyCell::new(|| {
            let positions = || self.entries.iter().map(|entry| entry.stamp.inode).zip(0..).collect();
            let entry = self.entries.get(*self.positions.get_or_init(positions).get(&file)?)?;
            let path = self.path_of(&entry.path);
            open_regular(&if entry.is_followed { path.canonicalize().ok()? } else { path }).ok()
        });
        content.pages.read(&self.store, (buffer, offset), |at, hashes| {
            let mut pages = vec![0; content.size().saturating_sub(at).min(hashes.len() as u64 * PAGE) as usize];
            if original.as_ref().is_some_and(|file| file.read_exact_at(&mut pages, at).is_ok())
                && pages.chunks(PAGE as usize).map(hash_page).eq(hashes.iter().copied())
            {
                return Ok(pages);
            }
            self.has_missed_page.set(true);
            Err(io::Error::other("a file has changed since the cut"))
        })
    }
}

impl RevisedFiles for Mirror {
    fn take_revision(&mut self) -> Revision {
        let Some(revision) = self.entries.take_revision() else {
            self.contents.values_mut().for_each(|content| drop(content.pages.take_changes()));
            return Revision { is_whole: true, is_rewritten: true, ..Revision::default() };
        };
        let changes_of = |inode: &Inode| Some((*inode, self.contents.get_mut(inode)?.pages.take_changes()));
        Revision { bytes: revision.inodes.iter().filter_map(changes_of).collect(), ..revision }
    }

    fn entries(&self) -> Entries<'_> {
        Box::new(self.place(|_| true))
    }

    fn entries_of(&self, inodes: &BTreeSet<Inode>) -> Vec<Placed<FileKey>> {
        self.place(|inode| inodes.contains(inode)).collect()
    }
}

/// Fails once the cut is no longer needed.
pub(super) fn check_needed(must_stop: &Limit<'_>) -> io::Result<()> {
    if must_stop() { Err(io::Error::other("the cut is no longer needed")) } else { Ok(()) }
}
