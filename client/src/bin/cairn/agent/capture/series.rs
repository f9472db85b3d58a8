//! Writes the cuts of one ownership into the spool: as a tar stream, whole, or as a patch of the last one saved.
//!
//! The changes of a cut are kept until a save is known to have committed them, so a patch after a failed save has the
//! changes of both. The node refuses a patch unless the newest version has the digest that it names (R21).

use std::io;

use cairn_client::agent::cut::{Limit, Mirror, Source, Versions};
use cairn_client::files::replaced::sync_folder_of;
use cairn_client::files::tree::image::Index;
use cairn_client::protocol::api::Code;
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_client::requests::spool::{Spool, SpoolFile};
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::plan::patch::is_worthwhile;
use cairn_store::segment::Kind;

use super::copy::Staged;

/// Number of patches in a row that may fail before the state is saved whole, in case no node has their parent.
const FAILURES_MAX: u32 = 8;

/// The versions that an agent has made of its cuts.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// `None` until the first cut is staged, and while a directory is saved as a tar stream.
    versions: Option<Versions>,
    /// The digest and the size of the last version that was saved, if a patch can follow it.
    saved: Option<(Digest, u64)>,
    /// The number of cuts that were staged.
    staged: u64,
    failures: u32,
    /// Whether [`Series::inherit`] was called.
    pub(super) has_inherited: bool,
}

impl Series {
    /// Continues the layout of the newest version, if that is an image with this index.
    pub(super) fn inherit(&mut self, index: Option<&Index>) {
        self.has_inherited = true;
        self.versions = self.versions.take().or_else(|| index.map(|index| Versions::new(Some(index))));
    }

    /// Returns whether the state is saved in a form that takes patches.
    pub(super) fn is_begun(&self) -> bool {
        self.versions.is_some()
    }

    /// Writes the cut in `mirror` into the spool, and makes the state at the path at least as durable. A directory stays a
    /// tar stream until it `needs_pause`, and until the cluster `takes_patches`.
    pub(super) fn stage(
        &mut self,
        mirror: &mut Mirror,
        spool: &Spool,
        takes_patches: bool,
        needs_pause: bool,
        is_cancelled: &Limit<'_>,
    ) -> Result<Staged, Fault> {
        let (target, Source { path, kind, .. }) = (spool.writer()?, mirror.source().clone());
        let failed = |error| FileFault::new("write to", target.path(), &error);
        self.staged += 1;
        self.saved = self.saved.filter(|_| takes_patches);
        let is_tar = kind == Kind::Tree && !(takes_patches && (needs_pause || self.is_begun()));
        let patched = match is_tar {
            true => mirror.write_tree(target.file(), is_cancelled).map(|()| None),
            false => self.write(mirror, &target, is_cancelled),
        };
        let patched = patched.map_err(failed)?;
        let attributes = (kind == Kind::File).then(|| mirror.describe_file()).transpose().map_err(failed)?;
        mirror.sync_source().map_err(|error| FileFault::new("sync", &path, &error))?;
        sync_folder_of(&path)?;
        let whole = Staged {
            number: (!is_tar).then_some(self.staged),
            ..Staged::new(target, kind, attributes, mirror.take_warnings())?
        };
        Ok(match patched {
            Some(Patched { parent, size, is_empty }) => {
                Staged { parent: Some(parent), size, is_unchanged: is_empty, ..whole }
            }
            None => whole,
        })
    }

    /// Writes the next version. Returns `None` if it is whole.
    fn write(
        &mut self,
        mirror: &mut Mirror,
        target: &SpoolFile,
        is_cancelled: &Limit<'_>,
    ) -> io::Result<Option<Patched>> {
        let versions = self.versions.get_or_insert_with(|| Versions::new(None));
        versions.advance(mirror).inspect_err(|_| self.saved = None)?;
        let (patch, size) = (versions.patch(), versions.size());
        match self.saved.filter(|_| size > BLOCK_BYTES as u64 && is_worthwhile(patch.data_bytes(), size)) {
            Some((parent, its_size)) => {
                versions.write_patch(mirror, &patch, target.file(), is_cancelled)?;
                Ok(Some(Patched { parent, size, is_empty: patch.edits().is_empty() && size == its_size }))
            }
            None => versions.write_whole(mirror, target.file(), is_cancelled).map(|()| None),
        }
    }

    /// Records the result of saving the staged state with this number.
    pub(super) fn record(&mut self, number: Option<u64>, result: &Result<Digest, Fault>) {
        let may_pass = |fault: &Fault| matches!(fault, Fault::Request(error) if matches!(error.code, Code::Unavailable | Code::Durability));
        match (self.versions.as_mut().filter(|_| number == Some(self.staged)), result) {
            (Some(versions), Ok(digest)) => {
                versions.set_saved();
                (self.saved, self.failures) = (Some((*digest, versions.size())), 0);
            }
            (_, Err(fault)) if may_pass(fault) && self.failures < FAILURES_MAX => self.failures += 1,
            _ => self.saved = None,
        }
    }
}

/// A patch in the spool.
struct Patched {
    parent: Digest,
    /// The size of its version, in bytes.
    size: u64,
    is_empty: bool,
}
