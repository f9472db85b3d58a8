//! Writing the entries of a tar stream, wherever their bytes come from.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use rustix::fs::Stat;
use tar::{Builder, EntryType};

use super::appendix::Appendix;
use super::attributes::Attributes;
use super::extent::{self, Extent};
use super::header::Head;
use super::padding;
use crate::files::BUFFER_BYTES;

/// A tar stream that is being written.
pub(crate) struct TarStream<'a> {
    builder: Builder<BufWriter<&'a File>>,
    appendix: Appendix,
    /// The number of bytes after the header of the current file.
    length: u64,
}

impl<'a> TarStream<'a> {
    pub(crate) fn new(target: &'a File) -> Self {
        let builder = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, target));
        Self { builder, appendix: Appendix::default(), length: 0 }
    }

    /// Writes a directory. The path of the root is empty.
    pub(crate) fn folder(&mut self, path: &[u8], stat: &Stat, attributes: &Attributes) -> io::Result<()> {
        self.appendix.add(path, &attributes.extended)?;
        let name = if path.is_empty() { b"./".to_vec() } else { [path, b"/"].concat() };
        Head::new(EntryType::Directory, &name, stat, attributes).write_to(&mut self.builder)
    }

    /// Writes a hard or symbolic link.
    pub(crate) fn link(
        &mut self,
        kind: EntryType,
        path: &[u8],
        stat: &Stat,
        attributes: &Attributes,
        target: &[u8],
    ) -> io::Result<()> {
        Head { target, ..Head::new(kind, path, stat, attributes) }.write_to(&mut self.builder)
    }

    /// Writes the header of a file of `size` bytes. The bytes of its extents must follow.
    pub(crate) fn begin_file(&mut self, head: Head<'_>, size: u64, extents: &[Extent]) -> io::Result<()> {
        self.appendix.add(head.path, &head.attributes.extended)?;
        let sparse = extent::has_holes(extents, size).then_some(size);
        let map = if sparse.is_some() { extent::write(extents) } else { Vec::new() };
        self.length = map.len() as u64 + extents.iter().map(|extent| extent.length).sum::<u64>();
        Head { length: self.length, sparse, ..head }.write_to(&mut self.builder)?;
        self.write(&map)
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.builder.get_mut().write_all(bytes)
    }

    pub(crate) fn end_file(&mut self) -> io::Result<()> {
        self.write(&vec![0; usize::try_from(padding(self.length)).unwrap_or(0)])
    }

    /// Writes the end marker and the extended attributes.
    pub(crate) fn finish(self) -> io::Result<()> {
        let mut target = self.builder.into_inner()?;
        self.appendix.write_to(&mut target)?;
        target.flush()
    }
}
