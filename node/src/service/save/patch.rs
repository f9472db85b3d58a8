//! Saves that become a patch of the owner's copy of their *predecessor*: the previous version, or the base that the
//! client has named.
//!
//! An application that knows its changes hands over a patch, and the owner applies it. For any other save, the owner
//! derives the patch by comparing the file with its copy. Either way, the owner's stack then knows the changed pages,
//! and the targets get only those.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire::patches::{EDITS_SENT_MAX, Predecessor};
use cairn_store::digest::{BLOCK_BYTES, Digest, block_count, block_len};
use cairn_store::disk::{Holes, OpenCopy, check_write_back, read_patch_file};
use cairn_store::id::CopyId;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::patch::{Patch, PatchBuilder};
use cairn_store::plan::patch::{changed_pages, is_hopeless, is_worth_sending};
use cairn_store::segment::Version;

use super::content::{Content, SpoolFile, source_failed};
use super::patcher::{Patcher, Prepared, Recorded, is_lost_parent, prepare};
use super::{Save, Target};
use crate::cluster::propose::needs_upgrade;
use crate::env::{Disk, ReadAt};
use crate::storage::patches::{Patched, SmallPatch};
use crate::transfer::patch::{History, PatchSource};

/// Number of blocks that are compared in one step.
const BLOCKS_PER_STEP: usize = 4;
/// Maximum number of new zeros in a patch that travels in one message, in bytes. They are hashed too.
const SMALL_ZEROS_BYTES_MAX: u64 = 64 << 20;

impl Save {
    /// Returns the base that the client has named, if it exists and all members know bases (R18).
    pub(super) fn base<'a>(&self, state: &'a State) -> Option<Recorded<'a>> {
        let base = self.details.base.as_ref().filter(|_| state.level >= Level::PATCHES)?;
        find(state, &base.name, base.version)
    }

    /// Applies the patch in the spool file to the predecessor, which must have the digest `parent`.
    pub(super) async fn apply_patch(
        &self,
        state: &State,
        file: SpoolFile,
        parent: Digest,
    ) -> Result<Prepared, Error> {
        let Self { core, meter, .. } = self;
        let patcher = Patcher { core, meter };
        let (segment, version, record) = self.check_parent(state, parent)?;
        let source = file.opened.clone();
        let read = match &file.small {
            Some(small) => read_patch_file(small),
            None => core.env.blocking(move || read_patch_file(source.as_ref())).await.and_then(|read| read),
        };
        let (patch, data_at) =
            read.map_err(|error| Error::new(Code::Invalid, format!("the patch is invalid: {error}")))?;
        // A patch that cannot be committed would still take space in the stack.
        self.plan(state, patch.size())?;
        let is_small = patch.new_zeros(record.size) <= SMALL_ZEROS_BYTES_MAX;
        let in_memory = file
            .small
            .filter(|_| is_small)
            .map(|file| Arc::new(SmallPatch { parent, patch: patch.clone(), file: file.bytes }));
        let apply = |copy| patcher.apply_to(segment, copy, patch.clone(), (file.opened.clone(), data_at));
        let predecessor = Predecessor { segment: segment.id, version };
        let mut patched = match self.apply_small(predecessor, in_memory.clone()).await.transpose() {
            Some(patched) => patched,
            None => {
                let _kept = core.storage.keep(segment.id, version).await;
                match core.storage.find_copy(segment.id, version, parent).await {
                    Some(own) => apply(own).await,
                    None => Err(ErrorKind::NotFound.into()),
                }
            }
        };
        if patched.as_ref().is_err_and(is_lost_parent) {
            let _kept = core.storage.keep(segment.id, version).await;
            let fetched = patcher.fetch(state, (segment, version, record), self.request.request, self.deadline());
            patched = apply(fetched.await?).await;
        }
        let (copy, patched) = patched.map_err(|error| patcher.explain(&error))?;
        Ok(prepare(file.file, copy, patched, in_memory))
    }

    /// Applies a patch that is in memory, if a local copy can take it as it is.
    async fn apply_small(
        &self,
        predecessor: Predecessor,
        small: Option<Arc<SmallPatch>>,
    ) -> io::Result<Option<(CopyId, Patched)>> {
        let Self { core, meter, .. } = self;
        let Some(small) = small else { return Ok(None) };
        let turn = meter.while_queued(&core.env, core.storage.queue_for_patch(predecessor.segment)).await;
        meter.while_ticking(&core.env, core.storage.apply_small(turn, predecessor, small)).await
    }

    /// Returns the segment and the version to patch, if that has the digest `parent`.
    fn check_parent<'a>(&self, state: &'a State, parent: Digest) -> Result<Recorded<'a>, Error> {
        if state.level < Level::PATCHES {
            return Err(needs_upgrade(Level::PATCHES));
        }
        let (name, named) =
            self.details.base.as_ref().map_or((&self.request.name, None), |base| (&base.name, base.version));
        let why = match (find(state, name, named), named) {
            (Some(found @ (.., record)), _) if record.digest == parent => return Ok(found),
            (Some((.., record)), Some(version)) => format!("its version {version} has the digest {}", record.digest),
            (Some((_, head, record)), None) => {
                format!("its newest version, {head}, has the digest {}", record.digest)
            }
            (None, Some(version)) => format!("it has no version {version}"),
            (None, None) => "it has no version".to_owned(),
        };
        Err(Error::new(Code::Conflict, format!("cannot patch {name} from the digest {parent}: {why}"))
            .hint("save the whole state, or load the newest version and patch that"))
    }

    /// Compares the content with this node's copy of the predecessor. If little has changed, returns content that
    /// is sent as a patch, and that is stored as one here if that copy can take it.
    pub(super) async fn derive_patch(
        &self,
        target: Target,
        predecessor: Predecessor,
        content: Content,
    ) -> Result<Prepared, Error> {
        let Self { core, meter, .. } = self;
        let copies = core.storage.copies_before(predecessor.segment, predecessor.version.next()).await;
        let Some(parent) = copies.iter().max_by_key(|held| core.env.disk.can_patch(held.copy)) else {
            return Ok((content, None));
        };
        let Some(patch) = self.compare(parent.copy, &content).await else { return Ok((content, None)) };
        let Some(Ok(table)) = content.table.whole().await else { return Ok((content, None)) };
        let append = async {
            let turn = core.storage.patch_turn(target.segment).await.ok_or(ErrorKind::ResourceBusy)?;
            let Ok(mut patching) = core.storage.begin_patch(turn, parent.copy, patch.clone()).await? else {
                return Ok(None);
            };
            let (version, meter) = (content.opened.clone(), meter.clone());
            let copy = move || {
                patching.copy_from(version.as_ref(), &meter)?;
                check_write_back(version.as_ref())?;
                patching.finish()
            };
            core.env.blocking(copy).await?.map(Some)
        };
        // Without a patch, the file itself becomes the owner's copy.
        let own = match meter.while_ticking(&core.env, append).await {
            Ok(own) => own.filter(|own| *own.content().table() == *table),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::StorageFull | ErrorKind::ResourceBusy
                ) =>
            {
                None
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(source_failed(&error.to_string())),
            Err(error) => return Err(core.storage.storage_failed(&error, "")),
        };
        let history = match &own {
            Some(own) => History::Stack(own.content()),
            None => History::Parent(parent.digest, Arc::new(patch)),
        };
        let patch = PatchSource::new(content.opened.clone(), table, history);
        Ok((Content { patch: Some(patch), ..content }, own))
    }

    /// Returns the pages in which the content differs from a local copy. `None` if they are too many, or if either
    /// cannot be read. The comparison follows the hashing, and reads only the blocks whose checksums differ.
    async fn compare(&self, parent: CopyId, content: &Content) -> Option<Patch> {
        let (env, size, version) = (&self.core.env, content.opened.size(), content.opened.clone());
        let open = move |disk: &Disk| {
            let (parent, holes, patch) =
                (disk.open_copy(parent)?, version.holes(), PatchBuilder::new(size, EDITS_SENT_MAX));
            Ok(Comparison { parent, version, holes, patch, data: 0 })
        };
        let (mut comparison, mut compared) = (env.on_disk(open).await.ok()?, 0);
        while compared < block_count(size) {
            let checksums = Some(content.table.checksums(compared).await).filter(|known| !known.is_empty())?;
            let blocks = (compared..).zip(&checksums);
            let changed = blocks.filter(|(index, checksum)| !comparison.parent.toc.table.has(*index, checksum));
            for blocks in changed.map(|(index, _)| index).collect::<Vec<_>>().chunks(BLOCKS_PER_STEP) {
                let (last, blocks) = (*blocks.last()?, blocks.to_vec());
                let step =
                    move || blocks.into_iter().try_for_each(|index| comparison.add(index)).map(|()| comparison);
                comparison = env.blocking(step).await.ok()?.ok()?;
                self.meter.tick(1);
                if is_hopeless(comparison.data, last + 1, size) {
                    return None;
                }
            }
            compared += checksums.len() as u64;
        }
        Some(comparison.patch.finish())
            .filter(|patch| is_worth_sending(patch.data_bytes(), size, self.core.limits.large_bytes))
    }
}

/// Returns a version of a name, or with `None` its newest.
fn find<'a>(state: &'a State, name: &Name, version: Option<Version>) -> Option<Recorded<'a>> {
    let segment = state.by_name(name)?;
    let version = version.unwrap_or(segment.head);
    Some((segment, version, segment.versions.get(&version)?))
}

/// The comparison of a new version with its parent.
struct Comparison {
    parent: OpenCopy,
    version: Arc<dyn ReadAt>,
    holes: Holes,
    patch: PatchBuilder,
    /// The length of the patch's data so far, in bytes.
    data: u64,
}

impl Comparison {
    /// Adds the changed pages of a block. The parent's bytes need no verification, because the patched version must
    /// match the block table of the new one.
    fn add(&mut self, index: u64) -> io::Result<()> {
        let offset = index * BLOCK_BYTES as u64;
        let read = |source: &dyn ReadAt| {
            let mut block = vec![0; block_len(source.size(), index)];
            if block.is_empty() { Ok(block) } else { source.read_exact_at(&mut block, offset).map(|()| block) }
        };
        let (old, new) = (read(self.parent.content.as_ref())?, read(self.version.as_ref())?);
        for edit in changed_pages(offset, &old, &new, self.holes.ranges()) {
            self.data += if edit.is_hole { 0 } else { edit.length() };
            self.patch.push(edit);
        }
        Ok(())
    }
}
