//! The cut in a mirror, as the bytes of a version: a tar stream, or a single file.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use cairn_store::attributes::Attributes as Stored;
use cairn_store::disk::open_regular;
use cairn_store::segment::Kind;
use tar::EntryType;

use super::content::Content;
use super::mirror::{Body, Fingerprint, Limit, Mirror, MirrorEntry};
use super::stamp::{self, FileStamp, Inode};
use crate::files::BUFFER_BYTES;
use crate::files::sqlite::fold;
use crate::files::sync::sync_tree;
use crate::files::tree::extent::Extent;
use crate::files::tree::{Attributes, Head, TarStream, Warnings, shown};

/// Bytes of a tar stream for each entry besides its data, unless its name is long.
const ENTRY_BYTES: u64 = 2048;
/// Maximum number of changed entries that are made durable one by one.
const SYNCED_ALONE_MAX: usize = 256;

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
                Body::File | Body::Pipe => (content.map(|content| &content.attributes), None),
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

    /// Writes the cut of a directory as a tar stream. It has the same bytes as `tree::pack` gives.
    pub fn write_tree(&mut self, target: &File, must_stop: &Limit<'_>) -> io::Result<()> {
        let (mut stream, mut warnings) = (TarStream::new(target), Warnings::default());
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut first_names: HashMap<Inode, &[u8]> = HashMap::new();
        for entry @ MirrorEntry { path, stat, is_followed, body } in &self.entries {
            let attributes = match body {
                Body::Folder(attributes) => {
                    stream.folder(path, stat, attributes)?;
                    continue;
                }
                Body::Pipe => {
                    warnings.pipes.add(shown(path));
                    continue;
                }
                Body::Link { attributes, .. } => attributes,
                Body::File => &self.content(entry)?.attributes,
            };
            // A followed link is not one of the inode's names.
            let has_names = stat.st_nlink > 1 && !is_followed;
            let first = if has_names { *first_names.entry(stamp::inode(stat)).or_insert(path) } else { path };
            if first != path {
                stream.link(EntryType::Link, path, stat, attributes, first)?;
            } else if let Body::Link { target, leads_out, .. } = body {
                if *leads_out {
                    warnings.outside.add(shown(path));
                }
                stream.link(EntryType::Symlink, path, stat, attributes, target)?;
            } else {
                let content = self.content(entry)?;
                stream.begin_file(
                    Head::new(EntryType::Regular, path, stat, attributes),
                    FileStamp::of(stat).size,
                    &content.extents,
                )?;
                self.read_data(content, &mut buffer, must_stop, &mut |_, bytes| stream.write(bytes))?;
                stream.end_file()?;
            }
        }
        stream.finish()?;
        self.warnings = warnings.messages(&self.source.path);
        Ok(())
    }

    /// Writes the cut of a single file, and returns its attributes. The journal and the log of an SQLite database are
    /// folded into it, by way of files that `scratch` creates.
    pub fn write_file(
        &mut self,
        target: &File,
        scratch: &dyn Fn() -> io::Result<File>,
        must_stop: &Limit<'_>,
    ) -> io::Result<Stored> {
        let [file, journal, log] = self.source.files().map(|path| self.file_at(&path));
        let content = file.ok_or(ErrorKind::NotFound)?;
        self.write_content(content, target, must_stop)?;
        let copy = |side: Option<&Content>| {
            let written = |side| scratch().and_then(|file| self.write_content(side, &file, must_stop).map(|()| file));
            side.filter(|_| content.is_database).map(written).transpose()
        };
        fold(target, copy(journal)?.as_ref(), copy(log)?.as_ref())?;
        let attributes: Attributes = content.attributes.clone();
        attributes.describe(&self.source.path, &mut self.warnings)
    }

    fn file_at(&self, path: &Path) -> Option<&Content> {
        let name = path.file_name()?.as_bytes();
        self.content(self.entries.iter().find(|entry| entry.path == name)?).ok()
    }

    fn content(&self, entry: &MirrorEntry) -> io::Result<&Content> {
        Ok(self.contents.get(&stamp::inode(&entry.stat)).ok_or(ErrorKind::NotFound)?)
    }

    fn write_content(&self, content: &Content, target: &File, must_stop: &Limit<'_>) -> io::Result<()> {
        target.set_len(content.stamp.map_or(0, |stamp| stamp.size))?;
        self.read_data(content, &mut vec![0; BUFFER_BYTES], must_stop, &mut |offset, bytes| {
            target.write_all_at(bytes, offset)
        })
    }

    /// Passes the data of a file to `take` in order, with the offset of each part.
    fn read_data(
        &self,
        content: &Content,
        buffer: &mut [u8],
        must_stop: &Limit<'_>,
        take: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for Extent { offset, length } in content.extents.iter().copied() {
            for start in (offset..offset + length).step_by(buffer.len()) {
                if must_stop() {
                    return Err(io::Error::other("the cut is no longer needed"));
                }
                let most = (offset + length - start).min(buffer.len() as u64) as usize;
                let bytes = buffer.get_mut(..most).unwrap_or_default();
                content.pages.read(&self.store, start, bytes)?;
                take(start, bytes)?;
            }
        }
        Ok(())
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
            sync_tree(&self.source.path, &File::open(&self.source.path)?)?;
        }
        self.synced = with_data().map(|entry| (stamp::inode(&entry.stat), state(entry))).collect();
        Ok(())
    }

    /// Makes one entry durable. Returns false if the program has removed or renamed it since the cut.
    fn sync_entry(&self, entry: &MirrorEntry) -> io::Result<bool> {
        let path = self.path_of(&entry.path);
        let opened = match entry.body {
            Body::Folder(_) => crate::files::tree::walk::open_root(&path),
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
