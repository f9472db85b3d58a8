//! Writes the cuts of one ownership into the spool: as a tar stream, whole, or as a patch of the last one saved.
//!
//! The changes of a cut are kept until a save is known to have committed them, so a patch after a failed save has the
//! changes of both. The node refuses a patch unless the newest version has the digest that it names (R21).
//!
//! If the newest version is not one of these cuts, as after a takeover, the cut is compared with that version. The hashes
//! that its load or the last stop has left spare reading it again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_cut::{CutFiles, Limit, Listing, LoadedPages, Mirror, Source, Tracker, Versions};
use cairn_client_files::replaced::sync_folder_of;
use cairn_client_files::tree::image::Index;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::deliver::DeliveredVersion;
use cairn_client_requests::load::NewestVersion;
use cairn_client_requests::spool::{Spool, SpoolFile};
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::patch::Patch;
use cairn_store::plan::patch::is_worthwhile;
use cairn_store::segment::Kind;
use futures::future::OptionFuture;
use rangemap::RangeSet;
use tokio::runtime::Handle;

use super::staged::{Content, Staged};
use crate::damage::Damage;
use crate::staging::StagingArea;

/// Number of patches in a row that may fail before their parent is read again, in case no node has it.
const FAILURES_MAX: u32 = 8;
/// Maximum number of bytes of a tracked cut that are read at its instant, and saved from memory.
const IN_MEMORY_BYTES_MAX: u64 = 512 << 10;

/// The versions that an agent has made of its cuts.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// `None` until the first cut is staged, and while a directory is saved as a tar stream.
    versions: Option<Versions>,
    parent: Parent,
    /// The version on which the agent has started, until the next cut is staged.
    pub(super) loaded: Option<Arc<LoadedPages>>,
    /// Whether an earlier agent has stored that version's hashes. The name may have been removed since.
    is_stored: bool,
    /// The index of that version and the time at which its files were durable, until the next cut is staged.
    durable: Option<(Index, Duration)>,
    /// The number of cuts that were staged.
    staged: u64,
    failures: u32,
    form: Form,
    /// Whether the last cut has missed an absent page.
    has_missed: bool,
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

/// The form in which the last cut of a mirror was staged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Form {
    /// Whole, as the next one will be.
    #[default]
    AlwaysWhole,
    Whole,
    Patch,
}

/// The circumstances in which a cut is staged.
pub(super) struct Staging<'a> {
    pub(super) spool: &'a Spool,
    pub(super) damage: &'a Damage,
    /// Whether the cluster stores patches and images.
    pub(super) takes_patches: bool,
    pub(super) needs_pause: bool,
    pub(super) is_cancelled: &'a Limit<'a>,
}

impl Series {
    /// Continues from a loaded image, whose unchanged files are in `listing`.
    pub(super) fn of_loaded(loaded: &DeliveredVersion, listing: &mut Listing) -> Option<Self> {
        let versions = Some(Versions::of_loaded(loaded.index.as_ref()?, listing)?);
        Some(Self {
            versions,
            parent: Parent::Known(loaded.digest, loaded.size),
            has_inherited: true,
            ..Self::default()
        })
    }

    /// Continues the layout of the newest version, if that is an image with this index.
    pub(super) fn inherit(&mut self, index: Option<&Index>) {
        self.has_inherited = true;
        self.versions = self.versions.take().or_else(|| index.map(|index| Versions::new(Some(index))));
    }

    /// Begins a new layout, unless there is one.
    pub(super) fn begin(&mut self) {
        self.versions.get_or_insert_with(|| Versions::new(None));
    }

    /// Continues from a loaded version, whose files may change before a mirror has them.
    pub(super) fn set_loaded(&mut self, source: &Source, loaded: DeliveredVersion) {
        let DeliveredVersion { digest, size, pages, index, durable_at } = loaded;
        self.inherit(index.as_ref());
        // A smaller state is always saved whole.
        let pages = pages.filter(|_| size > BLOCK_BYTES as u64);
        self.loaded = pages.map(|pages| Arc::new(LoadedPages::find(source, (digest, size), pages, index.as_ref())));
        self.is_stored = false;
        self.durable = index.zip(Some(durable_at));
    }

    /// Continues from the version that the last run has left.
    pub(super) fn set_stored(&mut self, kind: Kind, stored: LoadedPages) {
        (self.loaded, self.is_stored) = (Some(Arc::new(stored)), true);
        // A directory inherits its layout from the node.
        if kind == Kind::File {
            self.begin();
        }
    }

    /// Encodes the hashes of the cut in `mirror` for the next run, if the newest version has that cut.
    pub(super) fn encode_hashes(&mut self, mirror: &mut Mirror) -> Option<Vec<u8>> {
        let (Parent::Known(digest, size), Some(versions)) = (self.parent, &mut self.versions) else { return None };
        // A cut that equals the one before is not staged.
        versions.advance(mirror).ok()?;
        let is_saved = versions.is_saved() && versions.size() == size && self.form != Form::AlwaysWhole;
        is_saved.then(|| LoadedPages::encode(mirror, versions, digest)).flatten()
    }

    /// Frees the space of the staged cut in `mirror`, if that is saved. A mirror that was refilled stays so until a patch
    /// suffices again.
    pub(super) fn release(&self, mirror: &mut Mirror) {
        let expects_patch = self.form == Form::Patch || self.form == Form::Whole && !mirror.is_refilled();
        let is_saved = |versions: &&Versions| versions.is_saved() && matches!(self.parent, Parent::Known(..));
        if let Some(versions) = self.versions.as_ref().filter(is_saved).filter(|_| expects_patch) {
            versions.release(mirror);
        }
    }

    /// Makes the next cut be compared with the bytes of the newest version.
    pub(super) fn verify_next(&mut self) {
        self.parent = Parent::Unread;
    }

    /// Returns whether the next patch names this parent.
    pub(super) fn has_parent(&self, digest: Digest) -> bool {
        matches!(self.parent, Parent::Known(parent, _) if parent == digest)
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
        let Staging { spool, damage, takes_patches, needs_pause, is_cancelled } = *staging;
        let (target, Source { path, kind, .. }) = (spool.writer()?, mirror.source().clone());
        let failed = |error| FileFault::new("write to", spool.dir(), &error);
        (self.staged, self.form) = (self.staged + 1, Form::AlwaysWhole);
        mirror.take_missed();
        let is_tar = kind == Kind::Tree && !(takes_patches && (needs_pause || self.is_begun()));
        let patched = match is_tar {
            true => mirror.write_tree(target.file(), is_cancelled).map(|()| None),
            false => self.write(mirror, &target, staging, newest),
        };
        let had_missed = std::mem::replace(&mut self.has_missed, patched.is_err() && mirror.take_missed());
        if self.has_missed {
            // A patch needs few absent pages, so another cut usually suffices.
            if had_missed || self.form != Form::Patch {
                mirror.refill();
            }
            return Err(Error::new(Code::Conflict, format!("{} has changed since its cut", path.display())).into());
        }
        let patched = patched.map_err(failed)?;
        let attributes = (kind == Kind::File).then(|| mirror.describe_file()).transpose().map_err(failed)?;
        if let Some((index, at)) = self.durable.take() {
            mirror.set_loaded(&index, at);
        }
        mirror.sync_source().map_err(|error| damage.report(&error))?;
        sync_folder_of(&path)?;
        // An unchanged cut is not saved.
        self.release(mirror);
        let whole = Staged {
            number: (!is_tar).then_some(self.staged),
            ..Staged::new(target, kind, attributes, mirror.take_warnings())?
        };
        Ok(self.as_patch(whole, patched.as_ref()))
    }

    /// Finds the parent of the next tracked cut, if that is unknown. The program may write meanwhile, because that cut
    /// has all its changes in any case.
    pub(super) fn find_parent(
        &mut self,
        tracker: &Tracker,
        listing: &mut Listing,
        newest: impl Future<Output = Option<NewestVersion>>,
        is_cancelled: &Limit<'_>,
    ) -> Result<(), Fault> {
        if matches!(self.parent, Parent::Unread) {
            drop(tracker.freeze(listing)?);
            listing.set_read_whole();
            let versions = self.follow(listing)?;
            let compared =
                async { compare_with(newest.await?, versions, (&*listing, Kind::Tree), is_cancelled).await };
            self.parent = Handle::current().block_on(compared).unwrap_or(Parent::Unread);
        }
        Ok(())
    }

    /// Takes a cut of a tracked directory. If its content is in the spool, [`Tracker::finish_copy`] must complete it.
    pub(super) fn cut(
        &mut self,
        tracker: &Tracker,
        listing: &mut Listing,
        area: &StagingArea,
    ) -> Result<Staged, Fault> {
        let frozen = tracker.freeze(listing)?;
        let parent = self.next_parent();
        let versions = self.follow(listing)?;
        let (size, patch) = (versions.size(), patch_of(versions, parent));
        if patch.is_none() {
            listing.set_read_whole();
        }
        let content = if patch.as_ref().map_or(size, Patch::data_bytes) <= IN_MEMORY_BYTES_MAX
            && let Ok(bytes) = versions.to_bytes(listing, patch.as_ref())
            && bytes.len() <= BLOCK_BYTES
        {
            Content::Memory(bytes.into())
        } else {
            let target = area.create(patch.as_ref().map_or_else(|| versions.data_bytes(), Patch::data_bytes))?;
            let begun = frozen.begin_copy(listing, versions, patch.as_ref(), target.file());
            begun.map_err(|error| FileFault::new("write to", target.path(), &error))?;
            Content::Spooled(target.commit_tree())
        };
        let whole = Staged::whole(content, size, Kind::Tree, None, listing.take_warnings());
        Ok(self.as_patch(Staged { number: Some(self.staged), ..whole }, patch.as_ref()))
    }

    fn follow(&mut self, listing: &mut Listing) -> Result<&mut Versions, FileFault> {
        self.staged += 1;
        let versions = self.versions.get_or_insert_with(|| Versions::new(None));
        let followed = versions.follow(listing).inspect_err(|_| self.parent = Parent::None);
        followed.map(|()| versions).map_err(|error| FileFault::other(error.to_string()))
    }

    /// Describes a staged state whose content is this patch, if there is one.
    fn as_patch(&self, whole: Staged, patch: Option<&Patch>) -> Staged {
        let (Some(patch), Parent::Known(parent, its_size)) = (patch, self.parent) else { return whole };
        let is_unchanged = patch.edits().is_empty() && patch.size() == its_size;
        Staged { parent: Some(parent), size: patch.size(), is_unchanged, ..whole }
    }

    /// Writes the next version. Returns `None` if it is whole.
    fn write(
        &mut self,
        mirror: &mut Mirror,
        target: &SpoolFile,
        staging: &Staging<'_>,
        newest: impl Future<Output = Option<NewestVersion>>,
    ) -> io::Result<Option<Patch>> {
        let loaded = self.loaded.take();
        let versions = self.versions.get_or_insert_with(|| Versions::new(None));
        loaded.iter().for_each(|loaded| versions.identify(mirror, loaded));
        versions.advance(mirror).inspect_err(|_| self.parent = Parent::None)?;
        let size = versions.size();
        let may_patch = staging.takes_patches && size > BLOCK_BYTES as u64;
        if may_patch && matches!(self.parent, Parent::Unread) {
            let compared = async {
                let newest = newest.await;
                // A node that is slow after a failover must not cause a whole save. It refuses a wrong parent.
                let is_newest = |loaded: &Arc<LoadedPages>| {
                    newest.as_ref().map_or(!self.is_stored, |it| it.digest == loaded.digest)
                };
                let Some(loaded) = loaded.filter(is_newest) else {
                    let files: (&dyn CutFiles, _) = (&*mirror, mirror.source().kind);
                    return compare_with(newest?, versions, files, staging.is_cancelled).await;
                };
                OptionFuture::from(newest.map(NewestVersion::end)).await;
                versions.set_loaded_parent(mirror, &loaded);
                Some(Parent::Known(loaded.digest, loaded.size))
            };
            self.parent = Handle::current().block_on(compared).unwrap_or(Parent::Unread);
        }
        let patch = patch_of(versions, self.parent).filter(|_| may_patch);
        self.form = match &patch {
            Some(_) => Form::Patch,
            None if may_patch => Form::Whole,
            None => Form::AlwaysWhole,
        };
        match &patch {
            Some(patch) => versions.write_patch(mirror, patch, target.file(), staging.is_cancelled)?,
            None => versions.write_whole(mirror, target.file(), staging.is_cancelled)?,
        }
        Ok(patch)
    }

    /// Records the result of saving the staged state with this number.
    pub(super) fn record(&mut self, number: Option<u64>, result: &Result<Digest, Fault>) {
        self.loaded = None;
        match (self.versions.as_mut().filter(|_| number == Some(self.staged)), result) {
            (Some(versions), Ok(digest)) => {
                versions.set_saved();
                (self.parent, self.failures) = (Parent::Known(*digest, versions.size()), 0);
            }
            (_, Err(fault)) => self.fail(fault),
            (None, Ok(_)) => self.parent = Parent::Unread,
        }
    }

    /// Lets the next patch apply to the last version of a commit log. The patch has all changes since the last confirmed
    /// record, so it fits whether or not the close has included another one.
    pub(super) fn set_folded(&mut self, head: Option<Digest>) {
        self.parent = match (self.parent, head) {
            (Parent::Known(_, size), Some(head)) => Parent::Known(head, size),
            _ => Parent::Unread,
        };
    }

    /// Chooses the parent after a failed save.
    fn fail(&mut self, fault: &Fault) {
        self.failures = self.failures.saturating_add(1);
        let code = if let Fault::Request(error) = fault { Some(error.code) } else { None };
        self.parent = match code {
            Some(Code::Durability) => self.parent,
            Some(Code::Unavailable) if !self.failures.is_multiple_of(FAILURES_MAX) => self.parent,
            // The parent may be lost, or an earlier save may have been committed although its reply was lost.
            Some(Code::Unavailable | Code::Conflict) => Parent::Unread,
            _ => Parent::None,
        };
    }

    /// Returns the parent of the next version. Only one attempt is whole after a failure, because a patch may fit
    /// where the whole version does not.
    fn next_parent(&mut self) -> Parent {
        let parent = self.parent;
        if matches!(parent, Parent::None) {
            self.parent = Parent::Unread;
        }
        parent
    }
}

/// Returns the patch from `parent`, if that is small or costs less than the whole version.
fn patch_of(versions: &Versions, parent: Parent) -> Option<Patch> {
    let patch = matches!(parent, Parent::Known(..)).then(|| versions.patch());
    patch.filter(|patch| patch.data_bytes() <= IN_MEMORY_BYTES_MAX || is_worthwhile(patch.data_bytes(), patch.size()))
}

/// Makes the newest version the parent of `versions`. Returns `None` if it cannot be read, or differs too much.
async fn compare_with(
    newest: NewestVersion,
    versions: &mut Versions,
    (files, kind): (&dyn CutFiles, Kind),
    is_cancelled: &Limit<'_>,
) -> Option<Parent> {
    let size = versions.size();
    let (digest, its_size) = (newest.digest, newest.size);
    if newest.kind != kind || !is_worthwhile(size.abs_diff(its_size), size) {
        return None;
    }
    let (mut differences, mut differing) = (RangeSet::new(), 0);
    let compare = |bytes: &[u8], offset| {
        for page in versions.differences(files, bytes, offset) {
            differing += page.end - page.start;
            differences.insert(page);
        }
        match is_worthwhile(differing, size) && !is_cancelled() {
            true => Ok(()),
            false => Err(io::Error::other("a patch is not needed")),
        }
    };
    newest
        .read(compare)
        .await
        .inspect_err(|error| tracing::debug!("the cut is not saved as a patch: {error}"))
        .ok()?;
    versions.set_parent(its_size, differences);
    Some(Parent::Known(digest, its_size))
}
