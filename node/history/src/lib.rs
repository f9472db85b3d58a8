//! The history of one name in an object store: a base, the patches after it, and one mutable *head*.
//!
//! ```text
//! version  1          2      3   …   33     34
//!          base ────► · ───► · … ──► · ───► ·      one object for each upload
//!            └───────── span ────────┘             and one for every 32, so that a restore needs few
//! ```
//!
//! A *path* is a base and the patches that lead from it to a version. One [`Writer`] at a time extends the newest path:
//!
//! 1. **Take.** It reads the head, lists the patches that continue it, and replaces the head with the next writer number.
//!    Later objects of the former writer are *dead*: nothing reads them, and a sweep deletes them.
//! 2. **Append.** An upload is one new object. A successor finds it, but it is not yet acknowledged.
//! 3. **Confirm.** It replaces the head, on the condition that no other writer has. Only that acknowledges a version.
//! 4. **Sweep.** It lists, then confirms, and then deletes listed objects. The confirmation proves that no successor had
//!    written any of them.
//!
//! Only a writer that has taken the head uploads. An object of a later writer than the head's therefore proves that the
//! head is *stale*, if the head was read after the listing. Every operation then fails, until the head is repaired.
//!
//! No step depends on a clock. A [`Tip`] says whether a cluster may take a head.
//!
//! - [`mod@format`]: the stored bytes, which `FORMAT.md` specifies; [`host`]: all IO;
//! - `plan`: paths, compaction and retention, without IO; `changes`: the ranges of a patch;
//! - `history`: one name's head and listing; `upload`, `download`: one object; `drafts`: unfinished uploads;
//! - `probe`: the check of the store;
//! - `succession`: which cluster may continue a history; `restart`: the evidence of a single machine;
//! - `pins`: a user's pins; `safety`: the pins that expire; `rules`: their copy for a repair; `alias`: a second name;
//! - `writer`, `catalog`, `restore`, `verify`, `repair`: the operations.

mod alias;
mod catalog;
mod changes;
mod download;
mod drafts;
mod error;
pub mod format;
mod history;
pub mod host;
mod pins;
mod plan;
mod probe;
mod repair;
mod restart;
mod restore;
mod rules;
mod safety;
mod succession;
#[cfg(test)]
mod tests;
mod upload;
mod verify;
mod writer;

pub use alias::{ALIAS_FOLDER, AliasChange};
pub use catalog::Entry;
pub use changes::{Parent, Snapshot};
pub use drafts::{DraftRecord, Drafts, Lane, Sending};
pub use error::{Error, Unfit};
pub use format::note::SafetyNote;
pub use history::{FOLDER, Found, History};
pub use pins::{PinChange, PinRefusal};
pub use plan::Choice;
pub use repair::{Repaired, repair_head};
pub use restart::{Restart, Restarts};
pub use restore::Restore;
pub use succession::{Admission, Tip};
pub use verify::{Verified, verify};
pub use writer::Writer;
