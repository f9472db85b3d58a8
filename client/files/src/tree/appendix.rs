//! The extended attributes of a tree, which follow the end marker of its tar stream.
//!
//! Release 0.1.0 rejects unknown pax records, but like any tar it ignores what follows the end marker. The appendix is
//! [`MAGIC`], then `Some((path, attributes))` for each entry that has attributes, then `None`, in bincode's default
//! encoding and padded to whole blocks. A tree without extended attributes has no appendix.

use std::io::{self, Read, Write};

use bincode::Options;

use super::entry::{bad, clean};
use super::extended::{self, Extended};
use super::{BLOCK_BYTES, PATH_BYTES_MAX, padding};

const MAGIC: &[u8] = b"cairn attributes 1\n";
/// Maximum size of an appendix, in bytes. It is held in memory while the tree is packed.
const BYTES_MAX: usize = 256 << 20;
/// Maximum size of one record, in bytes: the attributes, as much again for their lengths and accounts, and the path.
const RECORD_BYTES_MAX: u64 = 2 * extended::BYTES_MAX as u64 + PATH_BYTES_MAX;

/// The path of an entry, which is empty for the root, and its attributes.
type Record = (Vec<u8>, Extended);

fn encoding() -> impl Options {
    bincode::DefaultOptions::new().with_limit(RECORD_BYTES_MAX)
}

/// An appendix that is being collected.
#[derive(Default)]
pub(super) struct Appendix(Vec<u8>);

impl Appendix {
    /// Adds the attributes of an entry, if it has any.
    pub(super) fn add(&mut self, path: &[u8], extended: &Extended) -> io::Result<()> {
        if extended.is_empty() {
            return Ok(());
        }
        encoding().serialize_into(&mut self.0, &Some((path, extended))).map_err(io::Error::other)?;
        if self.0.len() > BYTES_MAX {
            return Err(io::Error::other(format!("the directory's extended attributes exceed {BYTES_MAX} bytes")));
        }
        Ok(())
    }

    /// Writes the appendix, unless it is empty.
    pub(super) fn write_to(mut self, stream: &mut impl Write) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        encoding().serialize_into(&mut self.0, &None::<Record>).map_err(io::Error::other)?;
        stream.write_all(MAGIC)?;
        stream.write_all(&self.0)?;
        io::copy(&mut io::repeat(0).take(padding((MAGIC.len() + self.0.len()) as u64)), stream).map(drop)
    }
}

/// Returns whether an appendix follows, in a stream that has been read up to the middle of its end marker. If so, the
/// stream is left at the first record.
pub(super) fn find(stream: &mut impl Read) -> io::Result<bool> {
    let mut start = Vec::new();
    stream.take(BLOCK_BYTES + MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start.get(BLOCK_BYTES as usize..) == Some(MAGIC))
}

/// Reads the next record. Returns `None` at the end of the appendix.
pub(super) fn next(stream: &mut impl Read) -> io::Result<Option<Record>> {
    let record: Option<Record> = encoding().deserialize_from(stream).map_err(|error| match *error {
        bincode::ErrorKind::Io(error) => error,
        error => bad(format!("invalid extended attributes: {error}")),
    })?;
    if record.as_ref().is_some_and(|(path, _)| !path.is_empty() && clean(path, false).is_none()) {
        return Err(bad("extended attributes of a path that may point outside the tree"));
    }
    Ok(record)
}
