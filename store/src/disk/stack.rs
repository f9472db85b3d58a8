//! Stacks: copies that share one *base* and one append-only file of patches.
//!
//! ```text
//! <stack>.base      the plain bytes of an earlier version
//! <stack>.patches   record 0: the base's block table │ pages, record │ pages, record │ …
//! <stack>.units     a cache of checksums, for a large base
//! <copy>.toc        names the stack and one record
//! ```
//!
//! Each record follows the pages that its patch has changed, and names its parent. A reader starts at the record that a
//! `.toc` names and never scans the file. A torn or abandoned patch is therefore only unused space, and the next one
//! follows it. A patched copy is created in the order of R10: its pages and record are synced before its `.toc` is
//! published.
//!
//! A stack is removed when no `.toc` names it any more. No `.seg` shares its file with a base, so an application that
//! writes to a loaded file cannot damage later versions.
//!
//! - `record`: the format. `layout`: the place of each page of one version. `content`: reads a patched copy.
//! - `writer`: appends a patch. `registry`: the copies and the writer of each stack. `cache`: its memory.
//! - `base_units`: spares the writer reading whole blocks.
//! - `forms`: turns a plain copy into a patched one, and back. `upkeep`: finds and removes stacks.
//! - `merge`: writes patches into the base, the only change that a base can get. `readers`: the open copies that forbid it.
//! - `tail`: reads the notes that 0.3.0 wrote in place of a `.toc`. `noted`: converts their copies.
//! - `usage`: measures the stacks. `scratch`: the buffers that all writers share.
//! - `extents`: lets another process read a patched copy.

mod base_units;
mod cache;
mod content;
mod extents;
mod forms;
mod layout;
mod merge;
mod noted;
mod readers;
mod record;
mod registry;
mod scratch;
mod tail;
#[cfg(test)]
mod tests;
mod upkeep;
mod usage;
mod writer;

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

pub use base_units::UnitsWriter;
pub use content::PatchedCopy;
pub use extents::Extents;
pub(super) use noted::Notes;
pub use record::STACK_KIND;
pub use registry::Damage;
pub(super) use registry::Registry;
pub use tail::Tail;
pub use usage::{CopyUsage, StackUsage};
pub use writer::{PatchWriter, Unpublished};

use crate::id::StackId;

/// The place of a patched copy's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The stack.
    pub stack: StackId,
    /// The record's offset in the file of patches, in pages.
    pub record: u32,
}

fn damaged(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
