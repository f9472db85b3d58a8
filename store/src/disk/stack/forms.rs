//! The ways into a stack and out of it.
//!
//! A copy changes its form by one atomic replacement of its `.toc`. The files of the new form are durable before that,
//! and those of the old form are removed afterwards.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::Position;
use super::content::PatchedCopy;
use super::layout::Layout;
use super::record::Record;
use super::registry::WritePermit;
use super::writer::{PatchWriter, Unpublished};
use crate::crash_point;
use crate::digest::BlockTable;
use crate::disk::layout::{Disk, at};
use crate::disk::{CopyInfo, Toc};
use crate::id::{CopyId, StackId};
use crate::patch::Patch;
use crate::plan::patch::is_full;

impl Disk {
    /// Returns whether [`Disk::patch`] can be expected to accept this parent.
    pub fn can_patch(&self, parent: CopyId) -> bool {
        self.registry.is_private(parent) || self.registry.kept_by(parent).iter().any(|id| self.registry.is_open(*id))
    }

    /// Starts a new version as a patch of the copy `parent`. A plain parent becomes the base of a new stack, with the
    /// id `unused`. If the file system must copy it for that, `spare` bytes stay free.
    ///
    /// Returns `None` if the parent is gone, an application may hold its file, or its stack is closed, full or has
    /// another writer. Fails with `InvalidData` if the parent is damaged.
    pub fn patch(
        &self,
        parent: CopyId,
        patch: Patch,
        unused: StackId,
        spare: u64,
    ) -> io::Result<Option<PatchWriter>> {
        let _lock = self.lock_copy(parent);
        let opened = self.read_stored(parent).and_then(|(info, table)| match (info.position, table) {
            (Some(position), _) => self.reopen(&info, position),
            (None, Some(table)) if self.registry.is_private(parent) => {
                self.make_base(info, table, unused, spare).map(Some)
            }
            (None, _) => Ok(None),
        });
        match opened.and_then(|opened| opened.map(|(permit, parent)| self.writer(permit, parent, patch)).transpose())
        {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            writer => writer,
        }
    }

    fn reopen(&self, info: &CopyInfo, position: Position) -> io::Result<Option<(WritePermit, PatchedCopy)>> {
        let Some(permit) = self.registry.permit(position.stack) else { return Ok(None) };
        let parent = self.open_patched(info, position, true, None)?;
        Ok((!is_full(parent.patches.size(), parent.layout.depth, info.size)).then_some((permit, parent)))
    }

    /// Turns a plain copy into the first copy of a new stack.
    fn make_base(
        &self,
        info: CopyInfo,
        table: BlockTable,
        stack: StackId,
        spare: u64,
    ) -> io::Result<(WritePermit, PatchedCopy)> {
        let (permit, seg, base) = (self.registry.begin(stack), self.seg(info.copy), self.base(stack));
        let source = self.open_regular(&seg)?;
        if let Some(copied) = self.files.share(source.as_ref(), &base, spare).map_err(at(&base))? {
            copied.sync().map_err(at(&base))?;
        }
        let parent = self.create_patches(stack, table)?;
        self.registry.set_private(info.copy, false);
        self.write_position(info, Position { stack, record: 0 })?;
        self.registry.cache(stack, parent.layout.clone());
        crash_point!("stack.entered");
        self.remove(&seg)?;
        Ok((permit, parent))
    }

    /// Starts a new version as a patch of a new stack. Its base is the file of the copy `written`, which is synced and
    /// unpublished, and has the block table `table`.
    pub fn patch_written(
        &self,
        written: CopyId,
        table: BlockTable,
        patch: Patch,
        stack: StackId,
    ) -> io::Result<PatchWriter> {
        let (permit, base) = (self.registry.begin(stack), self.base(stack));
        self.registry.set_private(written, false);
        self.files.rename(&self.seg(written), &base).map_err(at(&base))?;
        self.writer(permit, self.create_patches(stack, table)?, patch)
    }

    /// Durably completes a stack that has only its base. Returns the base as a patched copy.
    fn create_patches(&self, stack: StackId, table: BlockTable) -> io::Result<PatchedCopy> {
        crash_point!("stack.base");
        let path = self.patches(stack);
        let mut file = self.files.draft(&path).map_err(at(&path))?;
        file.append(&Record::Base(table.clone()).encode()?).and_then(|()| file.sync()).map_err(at(&path))?;
        self.sync_folder(&self.segments())?;
        crash_point!("stack.created");
        let (base, patches) = (self.open_regular(&self.base(stack))?.into(), self.open_regular(&path)?.into());
        Ok(PatchedCopy { base, patches, layout: Arc::new(Layout::of_base(table)) })
    }

    /// Makes a patched version durable, and publishes it as the new copy that `toc` describes (R10).
    pub fn publish_patched(&self, mut version: Unpublished, toc: &Toc) -> io::Result<()> {
        let _lock = self.lock_copy(toc.copy);
        self.check_unused(toc.copy)?;
        self.settle(&mut version, toc.info())
    }

    /// Moves a patched copy to another stack, in which `version` has the same content. Fails with `NotFound` if the
    /// copy is gone or has become plain.
    pub fn move_patched(&self, copy: CopyId, version: &mut Unpublished) -> io::Result<()> {
        let _lock = self.lock_copy(copy);
        let info = self.read_info(copy)?;
        let old = info.position.ok_or(ErrorKind::NotFound)?;
        let prehistory = self.open_patched(&info, old, true, None)?.prehistory(version.position().record);
        Arc::make_mut(&mut version.content.layout).prehistory = Some(Arc::new(prehistory));
        // The records alone may outweigh a tiny version, whose compaction would then never end.
        version.permit.is_due = false;
        self.settle(version, info)?;
        version.permit.replaces = Some(old.stack);
        Ok(())
    }

    fn settle(&self, version: &mut Unpublished, info: CopyInfo) -> io::Result<()> {
        version.check_digest(info.digest)?;
        self.sync_patch(version)?;
        self.write_position(info, version.position())
    }

    /// Makes a verified version durable, and caches its layout.
    fn sync_patch(&self, version: &mut Unpublished) -> io::Result<()> {
        let stack = version.position().stack;
        version.sync()?;
        if !self.registry.is_open(stack) {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "damage was found in the stack during the patch"));
        }
        self.registry.cache(stack, version.content.layout.clone());
        Ok(())
    }

    /// Durably writes the `.toc` of a patched copy. The caller holds the copy's lock.
    pub(in crate::disk) fn write_position(&self, info: CopyInfo, position: Position) -> io::Result<()> {
        let copy = info.copy;
        // A failed write may still have replaced the `.toc`, so the copy then keeps both stacks.
        self.registry.keep(copy, position);
        self.write_toc(copy, &CopyInfo { position: Some(position), ..info }.encode()?)?;
        self.registry.release(copy, Some(position.stack));
        Ok(())
    }

    /// Makes a patched copy plain. Its file becomes that of the copy `written`, which is synced and unpublished, and has
    /// the same content.
    pub fn make_plain(&self, copy: CopyId, written: CopyId, table: BlockTable) -> io::Result<()> {
        let _lock = self.lock_copy(copy);
        self.registry.set_private(written, false);
        self.write_noted(copy)?;
        let (info, seg) = (self.read_info(copy)?, self.seg(copy));
        if info.position.is_none() {
            return self.remove(&self.seg(written)).map(drop);
        }
        self.files.rename(&self.seg(written), &seg).map_err(at(&seg))?;
        self.sync_shards(&[written, copy])?;
        crash_point!("stack.left");
        // A `.seg` beside the `.toc` of a patched copy would be taken for a plain copy's.
        self.write_toc(copy, &info.with_table(table).encode()?).inspect_err(|_| {
            if self.read_info(copy).is_ok_and(|info| info.position.is_some()) {
                drop(self.remove(&seg));
            }
        })?;
        self.registry.release(copy, None);
        Ok(())
    }
}
