//! Trees: packing a directory into a tar stream and unpacking it.
//!
//! - `pack`: walks a directory depth first in name order and writes the stream.
//! - `unpack`: creates a directory from a stream, and never writes outside it.
//! - `entry`: parses one entry of a stream, with validation and size limits.
//! - `walk`: walks a directory through directory descriptors.
//! - `extent`: the data extents of a sparse file.
//! - `mounts`: detects mount points in a directory. `remove`: removes a tree.
//! - `fingerprint`: detects whether a loaded directory was modified.
//! - `time`: nanosecond timestamps in pax format.
//!
//! The stream is GNU tar, which standard tools can read. Names are raw bytes, and long names use `L` and `K` entries.
//! Pax records hold timestamps that do not fit the GNU header and describe sparse files (GNU sparse format 1.0). A
//! directory precedes its contents, and the root comes first as `./`.
//!
//! Packing and unpacking use directory descriptors instead of paths, so symbolic links are never followed. Memory use
//! is one directory listing for each level, plus one path for each hard-linked inode whose other names have not been
//! reached yet.
//!
//! Owners, access times and extended attributes are not preserved. Unpacked files belong to the current user, so
//! their set-user-id and set-group-id bits are dropped.

mod accounts;
mod acl;
mod attributes;
mod entry;
mod extended;
mod extent;
mod fingerprint;
mod mounts;
mod owner;
mod pack;
mod remove;
mod time;
mod unpack;
pub(crate) mod walk;

pub use accounts::{Account, Accounts};
pub use attributes::{Attributes, Restorer};
pub use extended::Extended;
pub(crate) use fingerprint::Fingerprint;
pub use mounts::check_unmounted;
pub use owner::Owner;
pub use pack::pack;
#[doc(hidden)]
pub use pack::{Snapshot, pack_with};
pub use remove::remove;
pub use unpack::unpack;

/// Maximum nesting depth of directories. Each level needs an open descriptor.
const DEPTH_MAX: usize = 256;
/// Mode bits that are preserved. Files lose set-user-id and set-group-id, because their owner changes.
const FILE_BITS: u32 = 0o1777;
const FOLDER_BITS: u32 = 0o3777;
/// Maximum length of a path or link target in a stream, in bytes.
const PATH_BYTES_MAX: u64 = 1 << 16;
/// Maximum size of an entry's pax records, in bytes.
const PAX_BYTES_MAX: u64 = 1 << 12;
/// Maximum number of extents recorded for a sparse file.
const EXTENTS_MAX: usize = 1 << 16;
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
