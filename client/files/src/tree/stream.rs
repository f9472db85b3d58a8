//! Writing the entries of a tar stream, wherever their bytes come from.

use std::io::{self, BufWriter, Write};

use rustix::fs::Timespec;
use tar::{Builder, EntryType};

use super::appendix::Appendix;
use super::attributes::Attributes;
use super::extent::{self, Extent};
use super::header::Head;
use super::image::{Body, Entry};
use super::padding;
use crate::{BUFFER_BYTES, parts};

/// A tar stream that is being written.
pub struct TarStream<'a> {
    builder: Builder<BufWriter<Box<dyn Write + 'a>>>,
    appendix: Appendix,
    /// The number of bytes after the header of the current file.
    length: u64,
}

impl<'a> TarStream<'a> {
    /// Starts a stream into `target`.
    pub fn new(target: impl Write + 'a) -> Self {
        let target: Box<dyn Write> = Box::new(target);
        let builder = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, target));
        Self { builder, appendix: Appendix::default(), length: 0 }
    }

    /// Writes an entry. A file has the data in `extents`, and `read` fills a buffer from an offset of that file.
    pub fn add(
        &mut self,
        Entry { path, modified, attributes, body }: &Entry,
        extents: &[Extent],
        read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let size = match body {
            Body::Folder => return self.folder(path, *modified, attributes),
            Body::Symlink(target) => return self.link(EntryType::Symlink, path, *modified, attributes, target),
            Body::Link(target) => return self.link(EntryType::Link, path, *modified, attributes, target),
            Body::File { size, .. } => *size,
        };
        self.begin_file(Head::new(EntryType::Regular, path, *modified, attributes), size, extents)?;
        let mut buffer = Vec::new();
        for Extent { offset, length } in extents {
            for part in parts(*offset..offset + length) {
                buffer.resize((part.end - part.start) as usize, 0);
                read(&mut buffer, part.start)?;
                self.write(&buffer)?;
            }
        }
        self.end_file()
    }

    /// Writes a directory. The path of the root is empty.
    pub(super) fn folder(&mut self, path: &[u8], modified: Timespec, attributes: &Attributes) -> io::Result<()> {
        self.appendix.add(path, &attributes.extended)?;
        let name = if path.is_empty() { b"./".to_vec() } else { [path, b"/"].concat() };
        Head::new(EntryType::Directory, &name, modified, attributes).write_to(&mut self.builder)
    }

    /// Writes a hard or symbolic link.
    pub(super) fn link(
        &mut self,
        kind: EntryType,
        path: &[u8],
        modified: Timespec,
        attributes: &Attributes,
        target: &[u8],
    ) -> io::Result<()> {
        Head { target, ..Head::new(kind, path, modified, attributes) }.write_to(&mut self.builder)
    }

    /// Writes the header of a file of `size` bytes. The bytes of its extents must follow.
    pub(super) fn begin_file(&mut self, head: Head<'_>, size: u64, extents: &[Extent]) -> io::Result<()> {
        self.appendix.add(head.path, &head.attributes.extended)?;
        let sparse = extent::has_holes(extents, size).then_some(size);
        let map = if sparse.is_some() { extent::write(extents) } else { Vec::new() };
        self.length = map.len() as u64 + extents.iter().map(|extent| extent.length).sum::<u64>();
        Head { length: self.length, sparse, ..head }.write_to(&mut self.builder)?;
        self.write(&map)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.builder.get_mut().write_all(bytes)
    }

    pub(super) fn end_file(&mut self) -> io::Result<()> {
        self.write(&vec![0; usize::try_from(padding(self.length)).unwrap_or(0)])
    }

    /// Writes the end marker and the extended attributes.
    pub fn finish(self) -> io::Result<()> {
        let mut target = self.builder.into_inner()?;
        self.appendix.write_to(&mut target)?;
        target.flush()
    }
}
