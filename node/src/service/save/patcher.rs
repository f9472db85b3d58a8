//! Applies a patch to a copy on this node, for a save or a fold.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::digest::{BLOCK_BYTES, block_len};
use cairn_store::disk::check_write_back;
use cairn_store::id::{CopyId, RequestId};
use cairn_store::meta::State;
use cairn_store::patch::Patch;
use cairn_store::segment::{Segment, Version, VersionRecord};

use super::content::{Content, source_failed};
use super::full_disk;
use crate::core::Core;
use crate::env::ReadAt;
use crate::storage::patches::{Patched, SmallPatch};
use crate::support::jobs::Meter;
use crate::transfer::digest::PendingTable;
use crate::transfer::fetch::{Fetch, Sources};
use crate::transfer::patch::{History, PatchSource};

/// The content of a save, and the owner's copy if that is a patch.
pub(super) type Prepared = (Content, Option<Patched>);

/// A version in the replicated state.
pub(super) type Recorded<'a> = (&'a Segment, Version, &'a VersionRecord);

pub(super) struct Patcher<'a> {
    pub(super) core: &'a Core,
    pub(super) meter: &'a Arc<Meter>,
}

impl Patcher<'_> {
    /// Applies a patch to a local copy. Its data is in a file, from an offset on.
    pub(super) async fn apply_to(
        &self,
        segment: &Segment,
        parent: CopyId,
        patch: Patch,
        (file, data_at): (Arc<dyn ReadAt>, u64),
    ) -> io::Result<(CopyId, Patched)> {
        let Self { core, meter } = *self;
        let turn = meter.while_queued(&core.env, core.storage.queue_for_patch(segment.id)).await;
        if core.serves_one_agent() && !core.env.disk.can_patch(parent) {
            // After a start, only a second base could otherwise take the patch.
            let disk = core.env.disk.clone();
            core.env.blocking(move || disk.reclaim(parent)).await?;
        }
        let (mut patching, steps) = (core.storage.force_patch(turn, parent, patch, meter).await?, meter.clone());
        let apply = move || {
            let mut buffer = Vec::new();
            for at in (data_at..file.size()).step_by(BLOCK_BYTES) {
                buffer.resize(block_len(file.size() - at, 0), 0);
                read_data(file.as_ref(), &mut buffer, at)?;
                patching.append(&buffer)?;
                steps.tick(1);
            }
            check_write_back(file.as_ref())?;
            patching.finish().map(|patched| (parent, patched))
        };
        meter.while_ticking(&core.env, core.env.blocking(apply)).await?
    }

    /// Verifies the local copy of the parent, and replaces it if it is missing or damaged.
    pub(super) async fn fetch(
        &self,
        state: &State,
        (segment, version, record): Recorded<'_>,
        request: RequestId,
        deadline: Duration,
    ) -> Result<CopyId, Error> {
        let Self { core, meter } = *self;
        let fetch = Fetch {
            transfers: &core.transfers,
            request,
            state,
            segment,
            version,
            record,
            limits: core.limits.payload(),
            counted: false,
            trusts_disk: false,
            from: Sources::Any,
        };
        Ok(Box::pin(meter.while_queued(&core.env, fetch.obtain(deadline, &Arc::default()))).await?.copy)
    }

    /// Converts the error of a patch. A fault of the disk stops the node.
    pub(super) fn explain(&self, error: &io::Error) -> Error {
        match error.kind() {
            ErrorKind::StorageFull => full_disk(error),
            ErrorKind::InvalidInput => source_failed(&error.to_string()),
            _ if is_lost_parent(error) => Error::unavailable(format!("cannot patch this node's copy: {error}")),
            _ => self.core.storage.storage_failed(error, ""),
        }
    }
}

/// Describes the result of patching the copy `parent`.
pub(super) fn prepare(file: String, parent: CopyId, patched: Patched, small: Option<Arc<SmallPatch>>) -> Prepared {
    let opened = patched.content();
    let source = PatchSource::new(opened.clone(), Arc::new(opened.table().clone()), History::Stack(opened.clone()));
    let patch = Some(PatchSource { small, ..source });
    let table = PendingTable::known(opened.table().clone());
    (Content { file, is_private: false, opened, small: None, table, patch, unverified: Some(parent) }, Some(patched))
}

/// Reads data from a patch's file. Fails with `InvalidInput` if the file is unreadable or has changed.
fn read_data(file: &dyn ReadAt, buffer: &mut [u8], at: u64) -> io::Result<()> {
    let invalid = |error| io::Error::new(ErrorKind::InvalidInput, error);
    match file.read_exact_at(buffer, at).and_then(|()| file.unchanged()).map_err(invalid)? {
        true => Ok(()),
        false => Err(io::Error::new(ErrorKind::InvalidInput, "the file changed while it was read")),
    }
}

/// Returns whether an error means that the parent's copy is missing or damaged.
pub(super) fn is_lost_parent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData)
}
