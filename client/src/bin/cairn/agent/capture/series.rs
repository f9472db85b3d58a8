//! Writes the cuts of one ownership into the spool: as a tar stream, whole, or as a patch of the last one saved.
//!
//! The changes of a cut are kept until a save is known to have committed them, so a patch after a failed save has the
//! changes of both. The node refuses a patch unless the newest version has the digest that it names (R21).
//!
//! If the newest version is not one of these cuts, as after a takeover, the cut is compared with that version's bytes.

use std::io;

use cairn_client::agent::cut::{Limit, Mirror, Source, Versions};
use cairn_client::files::replaced::sync_folder_of;
use cairn_client::files::tree::image::Index;
use cairn_client::protocol::api::Code;
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_client::requests::load::NewestVersion;
use cairn_client::requests::spool::{Spool, SpoolFile};
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::plan::patch::is_worthwhile;
use cairn_store::segment::Kind;
use rangemap::RangeSet;
use tokio::runtime::Handle;

use super::copy::Staged;

/// Number of patches in a row that may fail before the state is saved whole, in case no node has their parent.
const FAILURES_MAX: u32 = 8;

/// The versions that an agent has made of its cuts.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// `None` until the first cut is staged, and while a directory is saved as a tar stream.
    versions: Option<Versions>,
    parent: Parent,
    /// The number of cuts that were staged.
    staged: u64,
    failures: u32,
    /// Whether [`Series::inherit`] was called.
    pub(super) has_inherited: bool,
}

/// The version to which the next patch applies.
#[derive(Clone, Copy, Debug, Default)]
enum Parent {
    /// The newest version, which must first be compared with the cut.
    #[default]
    Unread,
    /// The version with this digest and size.
    Known(Digest, u64),
    /// None, because a save has failed. The next one is whole.
    None,
}

/// The circumstances in which a cut is staged.
pub(super) struct Staging<'a> {
    pub(super) spool: &'a Spool,
    /// Whether the cluster stores patches and images.
    pub(super) takes_patches: bool,
    pub(super) needs_pause: bool,
    pub(super) is_cancelled: &'a Limit<'a>,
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
    /// tar stream until it needs a pause, and until the cluster takes patches.
    pub(super) fn stage(
        &mut self,
        mirror: &mut Mirror,
        staging: &Staging<'_>,
        newest: impl Future<Output = Option<NewestVersion>>,
    ) -> Result<Staged, Fault> {
        let Staging { spool, takes_patches, needs_pause, is_cancelled } = *staging;
        let (target, Source { path, kind, .. }) = (spool.writer()?, mirror.source().clone());
        let failed = |error| FileFault::new("write to", target.path(), &error);
        self.staged += 1;
        let is_tar = kind == Kind::Tree && !(takes_patches && (needs_pause || self.is_begun()));
        let patched = match is_tar {
            true => mirror.write_tree(target.file(), is_cancelled).map(|()| None),
            false => self.write(mirror, &target, staging, newest),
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
        staging: &Staging<'_>,
        newest: impl Future<Output = Option<NewestVersion>>,
    ) -> io::Result<Option<Patched>> {
        let versions = self.versions.get_or_insert_with(|| Versions::new(None));
        versions.advance(mirror).inspect_err(|_| self.parent = Parent::None)?;
        let size = versions.size();
        let may_patch = staging.takes_patches && size > BLOCK_BYTES as u64;
        if may_patch && matches!(self.parent, Parent::Unread) {
            let compared = compare_with(newest, versions, mirror, staging.is_cancelled);
            self.parent = Handle::current().block_on(compared).unwrap_or(Parent::Unread);
        }
        let patch = versions.patch();
        match self.parent {
            Parent::Known(parent, its_size) if may_patch && is_worthwhile(patch.data_bytes(), size) => {
                versions.write_patch(mirror, &patch, target.file(), staging.is_cancelled)?;
                Ok(Some(Patched { parent, size, is_empty: patch.edits().is_empty() && size == its_size }))
            }
            _ => versions.write_whole(mirror, target.file(), staging.is_cancelled).map(|()| None),
        }
    }

    /// Records the result of saving the staged state with this number.
    pub(super) fn record(&mut self, number: Option<u64>, result: &Result<Digest, Fault>) {
        let may_pass = |fault: &Fault| matches!(fault, Fault::Request(error) if matches!(error.code, Code::Unavailable | Code::Durability));
        match (self.versions.as_mut().filter(|_| number == Some(self.staged)), result) {
            (Some(versions), Ok(digest)) => {
                versions.set_saved();
                (self.parent, self.failures) = (Parent::Known(*digest, versions.size()), 0);
            }
            (_, Err(fault)) if may_pass(fault) && self.failures < FAILURES_MAX => self.failures += 1,
            (_, Err(_)) => self.parent = Parent::None,
            (None, Ok(_)) => self.parent = Parent::Unread,
        }
    }
}

/// Makes the newest version the parent of `versions`. Returns `None` if it cannot be read, or differs too much.
async fn compare_with(
    newest: impl Future<Output = Option<NewestVersion>>,
    versions: &mut Versions,
    mirror: &Mirror,
    is_cancelled: &Limit<'_>,
) -> Option<Parent> {
    let size = versions.size();
    let newest = newest.await.filter(|newest| newest.kind == mirror.source().kind)?;
    let (digest, its_size) = (newest.digest, newest.size);
    if !is_worthwhile(size.abs_diff(its_size), size) {
        return None;
    }
    let (mut differences, mut differing) = (RangeSet::new(), 0);
    let compare = |bytes: &[u8], offset| {
        for page in versions.differences(mirror, bytes, offset) {
            differing += page.end - page.start;
            differences.insert(page);
        }
        match is_worthwhile(differing, size) && !is_cancelled() {
            true => Ok(()),
            false => Err(io::Error::other("a patch is not needed")),
        }
    };
    let compared = newest.read(compare).await;
    compared.inspect_err(|error| tracing::debug!("the cut is not saved as a patch: {error}")).ok()?;
    versions.set_parent(its_size, differences);
    Some(Parent::Known(digest, its_size))
}

/// A patch in the spool.
struct Patched {
    parent: Digest,
    /// The size of its version, in bytes.
    size: u64,
    is_empty: bool,
}
