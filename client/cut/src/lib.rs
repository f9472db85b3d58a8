//! Cuts: all files of a state as of one instant, while a program keeps writing them.
//!
//! ```text
//! read ahead ──► pause ──► reread what may have changed ──► check ──► resume ──► write the version
//!      └────────────── changed pages ──► mirror ─────────────────────────────────────┘
//! ```
//!
//! 1. A [`Survey`] finds out who writes which file, from file leases and from /proc. The agent's machine then chooses
//!    between a copy, a cut and a wait.
//! 2. A [`Mirror`] reads ahead. It keeps the state's entries and a keyed hash of each 4 KiB page in memory, and the
//!    unsaved pages in a private file in the spool. The version needs this copy, because the program may change any file
//!    after the pause.
//! 3. The caller pauses the program. The mirror rereads each file whose times have changed or are too recent to trust,
//!    and each mapped file. It copies only pages whose hash differs. Of a large SQLite database in WAL mode it rereads
//!    only the pages that the log has had since, if the log proves that none of its frames was missed.
//! 4. The mirror walks the state again. Any change since the start of the pause drops the cut. In a large local directory
//!    where only open files have changed for 5 s, the walk [follows the pause](Mirror::cut_open_files), and a change
//!    causes another pause.
//! 5. After the pause, [`Versions`] maps each byte of the version to a file: a database with its log folded in, or a
//!    directory laid out as an image. Comparing that map with the previous one gives a patch. The first cut after a
//!    start or a takeover has no previous map, and is compared with the newest version: with the [hashes that a load
//!    or a stop has left](LoadedPages), or else with its bytes.
//!
//! A missed change would be silent. A probe therefore finds out which changes a file system's times reveal, and a file
//! is read wherever they prove nothing. Reading ahead also audits files that seem unchanged, and large databases, every
//! ten minutes and at no more than 4 MiB/s on average.
//!
//! Below a mount, a [`Tracker`] receives every change, so a cut needs only step 5, for the changed entries. It has no
//! mirror, whose construction would hold up the first fsync after a takeover.
//!
//! - `handles`: the files that the program's processes have open or mapped.
//! - `source`: the entries that make up a state. `stamp`: the metadata that shows a change.
//!   `times`: how far a file system lets that be trusted.
//! - `survey`: who writes which file, and whether that looks like a checkpoint in progress.
//!   `other_writers`: who still does so after the program has ended.
//! - `mirror`: the scans. `entries`: their result, and its changes. `content`: one file in the mirror.
//!   `pages`: its hashes. `store`: its unsaved bytes. `reader`: updates both. `loaded`: the hashes from before the start.
//!   `restart`: the form in which they outlast a stop.
//! - `tracker`: the changes below a mount, and their cuts. `cut_files`: the interfaces of both kinds of cut.
//! - `output`: a cut as a tar stream. `version`: a cut as a single file or an image, whole or as a patch.
//!   `joint_commit`: lets both roll back an unfinished commit of several SQLite databases.
//! - [`fold`]: merges an SQLite database and its journal or log into one file.

mod content;
mod cut_files;
mod entries;
pub mod fold;
mod handles;
mod joint_commit;
mod loaded;
mod mirror;
mod other_writers;
mod output;
mod pages;
mod reader;
mod restart;
mod source;
mod stamp;
mod store;
mod survey;
#[cfg(test)]
mod tests;
mod times;
mod tracker;
mod version;

pub use cut_files::{CutFiles, ListedFiles, RevisedFiles, Revision};
pub use handles::Handles;
pub use loaded::LoadedPages;
pub use mirror::{Dropped, Limit, Mirror, Unconfirmed};
pub use other_writers::{MountWriters, Suspects, find_writer};
pub use source::Source;
pub use stamp::Inode;
pub use survey::{Recheck, Survey};
pub use times::probe_file_system;
pub use tracker::{Bypass, Change, Changing, Frozen, Listing, Tracker, Watch, noticed_names};
pub use version::Versions;

/// Writes a directory that nobody changes as an image, for tests of its readers.
#[doc(hidden)]
pub fn write_image(directory: &std::path::Path, target: &std::fs::File) -> std::io::Result<()> {
    let kind = cairn_store::segment::Kind::Tree;
    let source = Source { path: directory.into(), kind, selection: Default::default() };
    let (mut mirror, mut versions) = (Mirror::new(source, tempfile::tempfile()?), Versions::new(None));
    mirror.read_ahead(&Handles::of(&[]), &|| false).map_err(|why| std::io::Error::other(format!("{why:?}")))?;
    versions.advance(&mut mirror)?;
    versions.write_whole(&mut mirror, target, &|| false)
}
