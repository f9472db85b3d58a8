//! Cuts: all files of a state as of one instant, while a program keeps writing them.
//!
//! ```text
//! read ahead ──► pause ──► reread what may have changed ──► check ──► resume ──► write the version
//!      └────────────── changed pages ──► mirror ─────────────────────────────────────┘
//! ```
//!
//! A [`Mirror`] is a private copy of the state: its entries, and the pages of its files with a hash of each. A scan
//! rereads only files that may have changed, and copies only pages whose hash differs. Most of that happens before the
//! pause. The caller pauses and resumes the program. In a large, quiet directory, the check follows the pause: see
//! [`Mirror::cut_open_files`].
//!
//! Below a mount, a [`Tracker`] receives every change, so a cut needs neither a mirror nor a scan.
//!
//! - `handles`: the files that the program's processes have open or mapped.
//! - `source`: the entries that make up a state. `stamp`: the metadata that shows a change.
//!   `times`: how far a file system lets that be trusted.
//! - `survey`: who writes which file, and whether that looks like a checkpoint in progress.
//!   `other_writers`: who still does so after the program has ended.
//! - `mirror`: the scans. `content`: one file in the mirror. `pages`: its bytes. `reader`: updates them.
//! - `tracker`: the changes below a mount, and their cuts.
//! - `output`: a cut as a tar stream. `version`: a cut as a single file or an image, whole or as a patch.
//!   `joint_commit`: lets both roll back an unfinished commit of several SQLite databases.

mod content;
mod handles;
mod joint_commit;
mod mirror;
mod other_writers;
mod output;
mod pages;
mod reader;
mod source;
mod stamp;
mod survey;
#[cfg(test)]
mod tests;
mod times;
mod tracker;
mod version;

pub use handles::Handles;
pub use mirror::{Dropped, Fingerprint, Limit, Mirror, Unconfirmed};
pub use other_writers::{MountWriters, find_writer};
pub use source::Source;
pub use stamp::Inode;
pub use survey::Survey;
pub use times::probe_file_system;
pub use tracker::{Bypass, Change, Changing, Frozen, Listing, Tracker, Watch, noticed_names};
pub use version::{CutFiles, Versions};

/// Writes a directory that nobody changes as an image, for tests of its readers.
#[doc(hidden)]
pub fn write_image(directory: &std::path::Path, target: &std::fs::File) -> std::io::Result<()> {
    let kind = cairn_store::segment::Kind::Tree;
    let source = Source { path: directory.into(), kind, selection: Default::default() };
    let (mut mirror, mut versions) = (Mirror::new(source, tempfile::tempfile()?)?, Versions::new(None));
    mirror.read_ahead(&Handles::of(&[]), &|| false).map_err(|why| std::io::Error::other(format!("{why:?}")))?;
    versions.advance(&mut mirror)?;
    versions.write_whole(&mirror, target, &|| false)
}
