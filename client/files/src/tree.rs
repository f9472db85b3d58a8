//! Trees: packing a directory into a tar stream and unpacking it.
//!
//! - `pack`: walks a directory depth first in name order and writes the stream. `stream`: writes its entries.
//!   `header`: writes one entry's header.
//! - `changes`: detects changes during packing. `warnings`: the messages about a packed tree.
//! - `unpack`: creates a directory from a stream, and never writes outside it.
//! - `entry`: parses one entry of a stream, with validation and size limits.
//! - `walk`: walks a directory through directory descriptors. `selection`: the entries that it visits.
//! - `attributes`: reads and restores the mode, owner and extended attributes of one file. It uses `accounts` (users
//!   and groups), `owner` (those that the caller chooses), `extended` and `acl`.
//! - `appendix`: the extended attributes in a stream. `document`: the attributes of a version that is a single file.
//! - `extent`: the data extents of a sparse file. `size`: measures a tree.
//! - `mounts`: detects mount points in a directory. `remove`: removes a tree. `sync`: makes it durable.
//! - `fingerprint`: detects whether a loaded directory was modified. `uncached`: reads files from their disk.
//! - [`image`]: the other form of a directory, in which no file moves. `inventory`: the entries in either form.
//! - `time`: nanosecond timestamps in pax format.
//!
//! The stream is GNU tar, which standard tools can read. Names are raw bytes, and long names use `L` and `K` entries.
//! Pax records hold timestamps that do not fit the GNU header and describe sparse files (GNU sparse format 1.0). A
//! directory precedes its contents, and the root comes first as `./`. Release 0.1.0 can unpack every stream, without
//! the owners in its headers and the extended attributes after its end marker, so the format needs no level.
//!
//! Packing and unpacking use directory descriptors instead of paths, so a symbolic link is followed only on request.
//! Access times, set-user-id and set-group-id bits of files, and sockets are not preserved.

mod accounts;
mod acl;
mod appendix;
mod attributes;
mod changes;
mod document;
mod entry;
mod extended;
pub mod extent;
mod fingerprint;
mod header;
pub mod image;
mod inventory;
mod mounts;
mod owner;
pub mod pack;
mod remove;
mod selection;
mod size;
mod stream;
pub mod sync;
mod time;
pub mod uncached;
pub mod unpack;
pub mod walk;
mod warnings;

pub use accounts::{Account, Accounts};
pub use attributes::{Attributes, Restorer};
pub use document::{describe_file, describe_file_with};
pub use entry::shown;
pub use extended::Extended;
pub use fingerprint::Fingerprint;
pub use fingerprint::is_as_loaded;
pub use header::modified;
pub use inventory::{Inventory, Totals};
pub use mounts::check_unmounted;
pub use owner::Owner;
pub use pack::pack;
#[doc(hidden)]
pub use pack::{Snapshot, pack_with};
pub use remove::remove;
pub use selection::{Pattern, Selection};
pub use size::{Usage, size_above};
pub use stream::TarStream;
pub use unpack::{unpack, unpack_as};
pub use walk::{Found, Unread, open_root, walk_selected};
pub use warnings::Warnings;

/// Maximum number of entries in a directory whose changes are detected, such as an agent's state.
pub const ENTRIES_MAX: usize = 1_000_000;
/// Maximum nesting depth of directories. Each level needs an open descriptor.
pub(crate) const DEPTH_MAX: usize = 256;
/// Maximum length of a path or link target in a stream, in bytes.
const PATH_BYTES_MAX: u64 = 1 << 16;
/// Maximum size of an entry's pax records, in bytes.
const PAX_BYTES_MAX: u64 = 1 << 12;
/// Maximum number of extents recorded for a sparse file.
pub const EXTENTS_MAX: usize = 1 << 16;
/// Maximum length of a file, in bytes, as on Linux. Its holes do not count towards the size of a version.
const FILE_BYTES_MAX: u64 = i64::MAX as u64;
/// Size of a tar block, in bytes.
const BLOCK_BYTES: u64 = 512;

/// Pax key of the modification time.
const PAX_MTIME: &str = "mtime";
/// Pax keys of the sparse map's format version and of the file size including holes.
const PAX_SPARSE_MAJOR: &str = "GNU.sparse.major";
const PAX_SPARSE_MINOR: &str = "GNU.sparse.minor";
const PAX_SPARSE_SIZE: &str = "GNU.sparse.realsize";

/// Returns the number of bytes that pad `length` to a whole block.
fn padding(length: u64) -> u64 {
    (BLOCK_BYTES - length % BLOCK_BYTES) % BLOCK_BYTES
}

#[cfg(test)]
mod tests;
