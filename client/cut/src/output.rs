//! The cut in a mirror: its entries, its tar stream and its durability.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;

use cairn_client_agent::host::Fingerprint;
use cairn_client_files::tree::image::{self, Entry};
use cairn_client_files::tree::sync::{SYNCED_ALONE_MAX, sync_tree};
use cairn_client_files::tree::walk::{followed, open_root};
use cairn_client_files::tree::{TarStream, Warnings, modified, shown};
use cairn_store::attributes::Attributes as Stored;
use cairn_store::disk::open_regular;
use cairn_store::segment::Kind;

use super::content::Content;
use super::joint_commit::Journals;
use super::mirror::{Body, Limit, Mirror, MirrorEntry};
use super::stamp::{self, FileStamp, Inode};

/// Bytes of a version for each entry besides its data, unless its name is long.
const ENTRY_BYTES: u64 = 4096;

impl Mirror {
    /// Returns the fingerprint of what the last scan has found.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut hasher = self.store.hasher();
        for entry in &self.entries {
            let FileStamp { size, modified, .. } = FileStamp::of(&entry.stat);
            let content = self.content(entry).ok();
            let (attributes, target) = match &entry.body {
                Body::Folder(attributes) => (Some(attributes), None),
                Body::Link { attributes, target, .. } => (Some(attributes), Some(target)),
                Body::File | Body::Special(_) => (content.map(|content| &content.attributes), None),
            };
            let data = content.map(|content| (size, content.hash));
            // Encoding these types into memory cannot fail.
            hasher
                .update(&bincode::serialize(&(&entry.path, modified, attributes, target, data)).unwrap_or_default());
        }
        Fingerprint(hasher.digest128())
    }

    /// Checks that the version fits on the mirror's file system.
    pub fn check_room(&self) -> io::Result<()> {
        self.store.check_room(self.entries.len() as u64 * ENTRY_BYTES)
    }

    /// Takes the warnings about the last version that was written.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Writes the cut of a directory as a tar stream. Outside a joint commit, `tree::pack` gives the same bytes.
    pub fn write_tree(&mut self, target: &File, must_stop: &Limit<'_>) -> io::Result<()> {
        let mut stream = TarStream::new(target);
        let (listed, mut journals) = (self.list()?, Journals::default());
        listed.iter().for_each(|(entry, inode)| journals.add(entry, *inode));
        let uncommitted = journals.uncommitted(self)?;
        for (entry, inode) in listed {
            let content = self.contents.get(&inode);
            stream.add(&entry, content.map_or(&[], |content| &content.extents), |buffer, offset| {
                check_needed(must_stop)?;
                let content = content.ok_or(ErrorKind::NotFound)?;
                content.pages.read(&self.store, buffer, offset)?;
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

    /// Returns the entries of a directory as they are saved, each with its inode. Files have no runs yet.
    pub(super) fn list(&mut self) -> io::Result<Vec<(Entry, Inode)>> {
        let (mut listed, mut warnings) = (Vec::new(), Warnings::default());
        let mut first_names: HashMap<Inode, &[u8]> = HashMap::new();
        for entry @ MirrorEntry { path, stat, is_followed, body } in &self.entries {
            let (attributes, mut saved) = match body {
                Body::Folder(attributes) => (attributes, image::Body::Folder),
                Body::Link { attributes, target, .. } => (attributes, image::Body::Symlink(target.clone())),
                Body::File => {
                    let size = FileStamp::of(stat).size;
                    (&self.content(entry)?.attributes, image::Body::File { size, runs: Vec::new() })
                }
                Body::Special(kind) => {
                    warnings.add_special(*kind, shown(path));
                    continue;
                }
            };
            // A followed link is not one of the inode's names.
            let has_names = stat.st_nlink > 1 && !is_followed && saved != image::Body::Folder;
            let first = if has_names { *first_names.entry(stamp::inode(stat)).or_insert(path) } else { path };
            if first != path {
                saved = image::Body::Link(first.to_vec());
            } else if let Body::Link { leads_out: true, .. } = body {
                warnings.outside.add(shown(path));
            }
            let (path, modified, attributes) = (path.clone(), modified(stat), attributes.clone());
            listed.push((Entry { path, modified, attributes, body: saved }, stamp::inode(stat)));
        }
        self.warnings = warnings.messages(&self.source.path);
        Ok(listed)
    }

    /// Returns the attributes of a single file.
    pub fn describe_file(&mut self) -> io::Result<Stored> {
        let [file, ..] = self.files();
        let attributes = file.ok_or(ErrorKind::NotFound)?.1.attributes.clone();
        attributes.describe(&self.source.path, &mut self.warnings)
    }

    /// Returns a single file, its rollback journal and its write-ahead log, as far as they exist.
    pub(super) fn files(&self) -> [Option<(Inode, &Content)>; 3] {
        self.source.files().map(|path| {
            let name = path.file_name()?.as_bytes();
            let entry = self.entries.iter().find(|entry| entry.path == name)?;
            Some((stamp::inode(&entry.stat), self.content(entry).ok()?))
        })
    }

    fn content(&self, entry: &MirrorEntry) -> io::Result<&Content> {
        Ok(self.contents.get(&stamp::inode(&entry.stat)).ok_or(ErrorKind::NotFound)?)
    }

    /// Makes the state itself durable, as far as it has changed between the last call and this cut.
    pub fn sync_source(&mut self) -> io::Result<()> {
        let state =
            |entry: &MirrorEntry| (FileStamp::of(&entry.stat), self.content(entry).map_or(0, |content| content.hash));
        let with_data = || self.entries.iter().filter(|entry| matches!(entry.body, Body::File | Body::Folder(_)));
        let changed: Vec<&MirrorEntry> =
            with_data().filter(|entry| self.synced.get(&stamp::inode(&entry.stat)) != Some(&state(entry))).collect();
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
        let changed: Vec<Inode> = changed.iter().map(|entry| stamp::inode(&entry.stat)).collect();
        self.synced = with_data().map(|entry| (stamp::inode(&entry.stat), state(entry))).collect();
        for inode in changed {
            // A store between the read and the sync has left no trace. All later ones change the stamp.
            self.contents
                .get_mut(&inode)
                .into_iter()
                .filter(|content| !content.is_database)
                .for_each(Content::distrust);
        }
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

/// Fails once the cut is no longer needed.
pub(super) fn check_needed(must_stop: &Limit<'_>) -> io::Result<()> {
    if must_stop() { Err(io::Error::other("the cut is no longer needed")) } else { Ok(()) }
}
