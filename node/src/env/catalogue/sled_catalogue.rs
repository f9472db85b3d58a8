//! The catalogue in sled: one tree with small values.
//!
//! Every start creates a new database and fills it from the `.toc` files, so sled never opens files that a crash may
//! have damaged, and nothing in it needs to be durable. Only the scrub position outlives a restart, in a file of its
//! own.
//!
//! Release 0.1.0 trusts a database only if a marker file lies beside it. This module leaves none, so that release
//! rebuilds the catalogue too.

#![allow(clippy::disallowed_methods, reason = "the real catalogue: the simulation has its own")]

#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use cairn_store::crash_point;
use cairn_store::id::SegmentId;
use cairn_store::record::{self, Kind};
use cairn_store::segment::Version;

use super::{Catalogue, Held};

/// The record of one copy.
const HELD_KIND: Kind = Kind { tag: *b"HELD", version: 1 };
/// Size of sled's cache, in bytes. The default would be 1 GiB.
const CACHE_BYTES: u64 = 16 << 20;
/// Name of the file with the record of the last copy that was scrubbed.
const SCRUBBED: &str = "scrubbed";

/// [`Catalogue`] in sled.
pub struct SledCatalogue {
    db: sled::Db,
    scrubbed: Mutex<Option<Held>>,
    /// The file [`SCRUBBED`]. It is overwritten in place: a torn record only restarts the scrub round.
    scrubbed_file: File,
}

impl fmt::Debug for SledCatalogue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledCatalogue").finish_non_exhaustive()
    }
}

impl SledCatalogue {
    /// Creates an empty catalogue in `dir`, and deletes the previous one except for its scrub position. The caller
    /// must hold the lock of the data directory. This call blocks.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let create = || {
            let scrubbed = fs::read(dir.join(SCRUBBED)).ok().and_then(|bytes| decode(&bytes).ok());
            clear(dir)?;
            crash_point!("catalogue.cleared");
            let scrubbed_file = File::create_new(dir.join(SCRUBBED))?;
            let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
            let catalogue = Self { db: config.open().map_err(local)?, scrubbed: Mutex::default(), scrubbed_file };
            catalogue.set_scrubbed(scrubbed.as_ref())?;
            Ok(catalogue)
        };
        create().map_err(|e: io::Error| io::Error::new(e.kind(), format!("the catalogue in {}: {e}", dir.display())))
    }
}

impl Catalogue for SledCatalogue {
    fn insert(&self, held: Held) -> io::Result<()> {
        self.db.insert(key(&held), encode(&held)?).map_err(local)?;
        Ok(())
    }

    fn remove(&self, held: &Held) -> io::Result<()> {
        self.db.remove(key(held)).map_err(local)?;
        Ok(())
    }

    fn find(&self, segment: SegmentId, version: Version) -> io::Result<Vec<Held>> {
        let copies = self.db.scan_prefix(prefix(segment, version)).values();
        copies.map(|value| decode(&value.map_err(local)?)).collect()
    }

    fn newest(&self, segment: SegmentId, version: Version) -> io::Result<Option<Held>> {
        let after = Version(version.0.saturating_add(1));
        let last = self.db.range(prefix(segment, Version::NONE)..prefix(segment, after)).values().next_back();
        last.map(|value| decode(&value.map_err(local)?)).transpose()
    }

    fn page(&self, after: Option<&Held>, limit: usize) -> io::Result<Vec<Held>> {
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(key(after)));
        let page = self.db.range((from, Bound::Unbounded)).values().take(limit);
        page.map(|value| decode(&value.map_err(local)?)).collect()
    }

    fn scrubbed(&self) -> io::Result<Option<Held>> {
        Ok(*self.scrubbed.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn set_scrubbed(&self, last: Option<&Held>) -> io::Result<()> {
        let mut scrubbed = self.scrubbed.lock().unwrap_or_else(PoisonError::into_inner);
        *scrubbed = last.copied();
        let written = match last {
            Some(held) => self.scrubbed_file.write_all_at(&encode(held)?, 0),
            None => self.scrubbed_file.set_len(0),
        };
        // A full disk must not stop the scrub.
        if let Err(error) = written {
            tracing::debug!(%error, "cannot save the scrub position");
        }
        Ok(())
    }

    fn replace(&self, all: &[Held]) -> io::Result<()> {
        crash_point!("catalogue.replace");
        self.db.clear().map_err(local)?;
        all.iter().try_for_each(|held| self.insert(*held))
    }

    fn flush(&self) -> io::Result<()> {
        crash_point!("catalogue.flush");
        self.scrubbed_file.sync_all()
    }
}

/// Length of a key: segment, version (big-endian, so that it sorts) and copy.
const KEY_BYTES: usize = 40;

fn key(held: &Held) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    let parts = prefix(held.segment, held.version).into_iter().chain(held.copy.0.into_bytes());
    key.iter_mut().zip(parts).for_each(|(to, from)| *to = from);
    key
}

fn prefix(segment: SegmentId, version: Version) -> [u8; KEY_BYTES - 16] {
    let mut prefix = [0; KEY_BYTES - 16];
    let parts = segment.0.into_bytes().into_iter().chain(version.0.to_be_bytes());
    prefix.iter_mut().zip(parts).for_each(|(to, from)| *to = from);
    prefix
}

fn encode(held: &Held) -> io::Result<Vec<u8>> {
    record::encode(HELD_KIND, held).map_err(|e| invalid(e.to_string()))
}

/// Decodes a record. Bytes after it are ignored: they are the end of a longer scrub position.
fn decode(bytes: &[u8]) -> io::Result<Held> {
    let decoded = record::decode(HELD_KIND, bytes).map(|(held, _)| held);
    decoded.map_err(|error| invalid(format!("cannot read a catalogue entry: {error}")))
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Converts a sled error into an IO error.
fn local(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => invalid("sled found damage in its files".into()),
        other => io::Error::other(format!("sled: {other}")),
    }
}

/// Leaves `dir` as an empty directory. It is not replaced, because a node does not start without it.
fn clear(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    // A marker of release 0.1.0 must not reappear beside the new database after a power cut.
    File::open(dir)?.sync_all()
}
