//! Writing the header of one entry of a tar stream, with the extension entries before it.

use std::io::{self, Write};

use rustix::fs::{Stat, Timespec};
use tar::{Builder, EntryType, Header};

use super::attributes::Attributes;
use super::{PAX_MTIME, PAX_SPARSE_MAJOR, PAX_SPARSE_MINOR, PAX_SPARSE_SIZE, time};

/// Size of a header's name field, in bytes.
const FIELD_BYTES: usize = 100;

/// The metadata of an entry that is being packed.
pub(super) struct Head<'a> {
    pub(super) kind: EntryType,
    pub(super) path: &'a [u8],
    pub(super) attributes: &'a Attributes,
    pub(super) modified: Timespec,
    /// Number of bytes that follow the header.
    pub(super) length: u64,
    /// The target of a link.
    pub(super) target: &'a [u8],
    /// The full size of a sparse file.
    pub(super) sparse: Option<u64>,
}

impl<'a> Head<'a> {
    /// Creates the header of an entry without data.
    pub(super) fn new(kind: EntryType, path: &'a [u8], modified: Timespec, attributes: &'a Attributes) -> Self {
        Self { kind, path, attributes, modified, length: 0, target: b"", sparse: None }
    }

    pub(super) fn write_to(&self, stream: &mut Builder<impl Write>) -> io::Result<()> {
        // GNU tar recognises this sparse format only after a POSIX header.
        let mut header = if self.sparse.is_none() { Header::new_gnu() } else { Header::new_ustar() };
        header.set_entry_type(self.kind);
        header.set_mode(self.attributes.mode);
        if let Some((user, group)) = &self.attributes.owner {
            header.set_uid(user.id.into());
            header.set_gid(group.id.into());
            // A name that exceeds its field of 32 bytes is left out, and the number counts.
            let _ = header.set_username(user.name.as_deref().unwrap_or_default());
            let _ = header.set_groupname(group.name.as_deref().unwrap_or_default());
        }
        header.set_size(self.length);
        header.set_mtime(u64::try_from(self.modified.tv_sec).unwrap_or(0));
        let fields = header.as_old_mut();
        fill(&mut fields.name, self.path);
        fill(&mut fields.linkname, self.target);
        header.set_cksum();
        let records = self.records();
        if !records.is_empty() {
            // BusyBox fails at a header without a name. That is right for a sparse file, which it would corrupt.
            let name: &[u8] = if self.sparse.is_some() { b"" } else { b"././@PaxHeader" };
            extension(stream, Header::new_ustar(), EntryType::XHeader, name, records.as_bytes())?;
        }
        for (kind, name) in [(EntryType::GNULongName, self.path), (EntryType::GNULongLink, self.target)] {
            if name.len() >= FIELD_BYTES {
                extension(stream, Header::new_gnu(), kind, b"././@LongLink", &[name, b"\0"].concat())?;
            }
        }
        stream.append(&header, io::empty())
    }

    /// Returns the pax records for what the header cannot hold.
    fn records(&self) -> String {
        let mut records = Vec::new();
        if let Some(size) = self.sparse {
            let size = size.to_string();
            let sparse = [(PAX_SPARSE_MAJOR, "1"), (PAX_SPARSE_MINOR, "0"), (PAX_SPARSE_SIZE, &size)];
            records.extend(sparse.map(|(key, value)| record(key, value)));
        }
        if self.modified.tv_sec < 0 || self.modified.tv_nsec != 0 {
            records.push(record(PAX_MTIME, &time::text(self.modified)));
        }
        records.concat()
    }
}

/// Returns the time of the last modification.
#[allow(clippy::useless_conversion, reason = "the field types differ between architectures")]
pub fn modified(stat: &Stat) -> Timespec {
    Timespec { tv_sec: stat.st_mtime.into(), tv_nsec: i64::try_from(stat.st_mtime_nsec).unwrap_or(0) }
}

/// Formats a pax record. It starts with its own length, which has two digits for every key and value used here.
fn record(key: &str, value: &str) -> String {
    let rest = format!(" {key}={value}\n");
    format!("{}{rest}", rest.len() + 2)
}

fn extension(
    stream: &mut Builder<impl Write>,
    mut header: Header,
    kind: EntryType,
    name: &[u8],
    data: &[u8],
) -> io::Result<()> {
    fill(&mut header.as_old_mut().name, name);
    header.set_entry_type(kind);
    header.set_size(data.len() as u64);
    header.set_cksum();
    stream.append(&header, data)
}

fn fill(field: &mut [u8; FIELD_BYTES], name: &[u8]) {
    field.fill(0);
    field.iter_mut().zip(name).take(FIELD_BYTES - 1).for_each(|(place, byte)| *place = *byte);
}
