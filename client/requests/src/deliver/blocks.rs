//! The channel of blocks between the reader of a copy and the writer of an output.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, PoisonError};

use cairn_client_files::atomic_file::{AtomicFile, AtomicFolder};
use cairn_client_files::replaced::Replaced;
use cairn_client_files::room::Reserve;
use cairn_client_files::tree::{self, image};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::disk::{Allocation, Holes, SequentialFile};
use cairn_store::segment::Kind;
use tokio::sync::mpsc;

use super::in_place::Form;
use super::{Output, Permissions};
use crate::fetch::Range;

/// The length and the holes of an output file. Clones share the holes, which the reader sets before the first block.
#[derive(Clone)]
pub(super) struct Shape {
    range: Range,
    holes: Arc<OnceLock<Holes>>,
}

impl Shape {
    /// Returns the shape of `range` of a version whose holes are not known yet.
    pub(super) fn new(range: Range) -> Self {
        Self { range, holes: Arc::default() }
    }

    /// Returns the shape of `range` of a local copy of `size` bytes.
    pub(super) fn of(copy: &File, size: u64, range: Range) -> Self {
        Self { range, holes: Arc::new(Holes::of(copy, size).into()) }
    }

    /// Sets the holes of the whole version, if they are reported and were not set before.
    pub(super) fn set_holes(&self, holes: Option<&Holes>) {
        if let Some(holes) = holes {
            self.holes.get_or_init(|| holes.clone());
        }
    }

    /// Checks that the file fits, and returns its writer.
    pub(super) fn open(&self, part: &AtomicFile) -> Result<SequentialFile, FileFault> {
        let Range { offset, length } = self.range;
        let known = self.holes.get().map(|holes| holes.cut(offset..self.range.end()));
        let allocation = known.map_or(Allocation::Guessed, Allocation::Known);
        let file = part.file()?;
        Reserve::Usable
            .check(file, allocation.bytes(length))
            .and_then(|()| SequentialFile::new(file.try_clone()?, 0).with_holes(length, allocation))
            .map_err(|error| part.failed(&error))
    }
}

/// Writes the received blocks to the output. Publishes the result after the empty block that marks the end, unless
/// `stop` is set. Returns the form of a result that a later version can patch.
pub(super) fn write(
    output: &Output,
    replaced: &Replaced,
    permissions: &Permissions,
    kind: Kind,
    shape: &Shape,
    mut blocks: mpsc::Receiver<Vec<u8>>,
    stop: &AtomicBool,
) -> Result<Option<Form>, Fault> {
    match output {
        Output::File { path, force, .. } if kind == Kind::Tree => {
            let part = AtomicFolder::create(path)?;
            let first = blocks.blocking_recv().unwrap_or_default();
            let is_image = image::is_image(&first);
            let mut incoming = Incoming { blocks, whole: first.is_empty(), block: first, at: 0 };
            let (folder, owner) = (part.open()?, permissions.owner);
            let form = match is_image {
                true => Some(Form::Image(image::unpack(&mut incoming, shape.range.length, &folder, path, owner)?)),
                false => tree::unpack_as(&mut incoming, &folder, path, owner).map(|()| None)?,
            };
            // The end marker may follow more zero padding than the unpacker has read.
            io::copy(&mut incoming, &mut io::sink()).map_err(|error| FileFault::new("read", path, &error))?;
            check_cancelled(stop)?;
            part.publish(&folder, *force, replaced)?;
            return Ok(form);
        }
        Output::File { path, force, .. } => {
            let part = permissions.create(path)?;
            let Some(first) = blocks.blocking_recv() else { return Ok(None) };
            let mut file = shape.open(&part)?;
            if drain(std::iter::once(first).chain(received(blocks)), &mut file, part.path())? {
                file.finish().map_err(|error| part.failed(&error))?;
                permissions.apply(&part, path)?;
                part.sync()?;
                check_cancelled(stop)?;
                part.publish_version(*force, replaced)?;
                return Ok(Some(Form::File(permissions.file.clone())));
            }
        }
        Output::Stream(stream) => {
            let (path, mut stream) = (Path::new("the output"), stream.lock().unwrap_or_else(PoisonError::into_inner));
            drain(received(blocks), &mut *stream, path)?;
            stream.flush().map_err(|error| FileFault::new("write to", path, &error))?;
        }
    }
    Ok(None)
}

fn received(mut blocks: mpsc::Receiver<Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || blocks.blocking_recv())
}

/// Writes the blocks to `sink`. Returns whether the end marker followed them.
fn drain(blocks: impl Iterator<Item = Vec<u8>>, sink: &mut dyn Write, path: &Path) -> Result<bool, FileFault> {
    for block in blocks {
        if block.is_empty() {
            return Ok(true);
        }
        sink.write_all(&block).map_err(|error| FileFault::new("write to", path, &error))?;
    }
    Ok(false)
}

/// Fails if the load was cancelled. Its caller may be using the destination again, so it must not be replaced.
pub(super) fn check_cancelled(stop: &AtomicBool) -> Result<(), FileFault> {
    if stop.load(Ordering::Relaxed) { Err(FileFault::other("the load was cancelled")) } else { Ok(()) }
}

/// Sends written bytes to the unpacker. Ignores a failed unpacker, which reports its own error, so that verification
/// runs to the end.
pub(super) struct Blocks<'a>(pub(super) &'a mpsc::Sender<Vec<u8>>);

impl Write for Blocks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An empty block would mark the end.
        if !bytes.is_empty() {
            let _ = self.0.blocking_send(bytes.to_vec());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the received blocks as a stream. The stream is truncated unless an empty block ends it.
struct Incoming {
    blocks: mpsc::Receiver<Vec<u8>>,
    block: Vec<u8>,
    at: usize,
    whole: bool,
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.at == self.block.len() && !self.whole {
            self.block = self.blocks.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            (self.at, self.whole) = (0, self.block.is_empty());
        }
        let length = self.block.get(self.at..).unwrap_or_default().read(buffer)?;
        self.at += length;
        Ok(length)
    }
}
