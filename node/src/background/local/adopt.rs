//! Adopts this node's copies from a former cluster into a cluster that was restored from its metadata (R12).
//!
//! Each copy is verified, its `.toc` is rewritten for this cluster with a new receipt, and it is then confirmed like
//! any new copy. Copies that match no known version are left in place.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use cairn_client_protocol::api::Leftover;
use cairn_store::crash_point;
use cairn_store::disk::Toc;
use cairn_store::id::{ClusterId, CopyId};
use cairn_store::meta::{Command, Phase, Rejection};
use cairn_store::plan::adopt::{Fate, Found, Lineage, fate};
use cairn_store::segment::Standing;

use crate::core::Core;
use crate::env::catalogue::Held;
use crate::env::is_transient;
use crate::raft::rpc::Verdict;
use crate::storage::foreign::Done;
use crate::storage::verify::verify;

/// Number of catalogue entries that are read in one step.
const PAGE: usize = 256;

/// Adopts queued copies until the node stops.
pub async fn adopt(core: Arc<Core>) {
    while !core.stop.is_set() {
        // Continue after the recovery has ended: a node may join late with the last copy of a version.
        if core.now().state.phase().is_some_and(|phase| phase != Phase::Loading) {
            if !core.storage.foreign_copies.is_scanned()
                && let Err(e) = queue_unfinished(&core).await
            {
                tracing::warn!(error = %e, "failed to scan for unfinished adoptions; will retry");
            }
            for _ in 0..core.storage.foreign_copies.waiting() {
                let Some(copy) = core.storage.foreign_copies.next() else { break };
                let done = take_over(&core, copy).await;
                core.storage.foreign_copies.settle(done);
                if core.stop.is_set() {
                    return;
                }
            }
        }
        core.env.rest(core.limits.work).await;
    }
}

/// Queues interrupted adoptions: unreferenced copies of this cluster whose version lists no copy on this node.
async fn queue_unfinished(core: &Core) -> io::Result<()> {
    let (mut after, mut unfinished): (Option<Held>, BTreeSet<CopyId>) = (None, BTreeSet::new());
    loop {
        let catalogue = core.env.catalogue.clone();
        let page = core.env.blocking(move || catalogue.page(after.as_ref(), PAGE)).await??;
        let Some(last) = page.last() else { break };
        after = Some(*last);
        let state = core.now().state;
        let Some(floor) = state.origin.as_ref().map(|origin| origin.floor) else { break };
        let fits = |held: &&Held| {
            state.standing(held.segment, held.version, held.copy) == Standing::Open
                && fate_of(core, core.cluster.id(), held) == Fate::Adopt
        };
        for copy in page.iter().filter(fits).map(|held| held.copy) {
            // Skip copies that were created in this cluster, for example by a load.
            let disk = core.env.disk.clone();
            match core.env.blocking(move || disk.read_info(copy)).await? {
                Ok(info) if info.epoch >= floor => {}
                _ => drop(unfinished.insert(copy)),
            }
        }
    }
    core.storage.foreign_copies.record_scan(unfinished);
    Ok(())
}

/// Decides what to do with a copy that was created in `cluster`.
fn fate_of(core: &Core, cluster: ClusterId, held: &Held) -> Fate {
    let state = core.now().state;
    // Only a restored cluster has ancestors and adopts copies.
    let Some(origin) = &state.origin else { return Fate::Stranger };
    let record = state.version(held.segment, held.version);
    let Held { copy, size, digest, .. } = *held;
    let lineage = Lineage { cluster: core.cluster.id(), ancestors: &origin.ancestors };
    fate(&Found { cluster, copy, size, digest }, core.me(), lineage, record.map(Arc::as_ref))
}

async fn take_over(core: &Core, copy: CopyId) -> Done {
    let path = core.env.on_disk(move |disk| Ok(disk.path_of(copy))).await.unwrap_or_default();
    let toc = match core.env.on_disk(move |disk| disk.read_toc(copy)).await {
        Ok(toc) => toc,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Done::Gone,
        Err(e) if e.kind() == io::ErrorKind::InvalidData => {
            let why = format!("its block table cannot be read: {e}");
            return Done::Left(Leftover { path, name: None, version: None, size: None, why });
        }
        Err(e) => {
            tracing::warn!(%copy, error = %e, "failed to read a copy from a former cluster; will retry");
            return Done::Later;
        }
    };
    let left = |why: &str| {
        let (name, version, size) = (Some(toc.name.clone()), Some(toc.version), Some(toc.table.size()));
        Done::Left(Leftover { path: path.clone(), name, version, size, why: why.into() })
    };
    match fate_of(core, toc.cluster, &Held::from(&toc)) {
        // The reply to an earlier try may have been lost.
        Fate::Known => return Done::Adopted,
        Fate::Spare => return Done::Spare,
        Fate::Unmatched => {
            return left("the cluster has no such version with this size and digest (the data was not verified)");
        }
        Fate::Stranger => return left("it belongs to another cluster (the data was not verified)"),
        Fate::Adopt => {}
    }
    // Verify only once, even if a full disk keeps preventing the rewrite of the block table.
    let verdict = if core.storage.foreign_copies.is_verified(copy) {
        Verdict::Good
    } else {
        verify(&core.storage, copy, Arc::default()).await
    };
    match verdict {
        Verdict::Good => {}
        Verdict::Unknown => return Done::Later,
        Verdict::Missing => return Done::Gone,
        Verdict::Corrupt => return left("its data is damaged"),
    }
    core.storage.foreign_copies.begin(copy);
    crash_point!("adopt.verified");
    match make_ours(core, &toc).await {
        Ok(done) => done,
        Err(rejection) => left(&format!("the cluster rejected it: {rejection}")),
    }
}

/// Rewrites the block table of a verified copy for this cluster and confirms it like any new copy.
///
/// # Errors
/// The cluster rejected the copy permanently.
async fn make_ours(core: &Core, toc: &Toc) -> Result<Done, Rejection> {
    let Toc { copy, segment, version, digest, .. } = *toc;
    let ours =
        Toc { cluster: core.cluster.id(), node: core.me(), until: core.cluster.commit_window(), ..toc.clone() };
    let receipt = match core.storage.write_toc(ours).await {
        Ok(receipt) => receipt,
        Err(e) if is_transient(&e) || e.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%copy, error = %e, "failed to adopt a copy from a former cluster; will retry");
            return Ok(Done::Later);
        }
        Err(e) => {
            core.stop.fault(format!("failed to adopt a copy: {e}"));
            return Ok(Done::Later);
        }
    };
    crash_point!("adopt.published");
    let command = Command::Confirm { segment, version, digest, receipt };
    match core.cluster.propose(command, core.env.clock.now() + core.limits.idle).await {
        Ok(Ok(_)) => {
            tracing::info!(name = %toc.name, %version, %copy, "adopted a copy from a former cluster");
            Ok(Done::Adopted)
        }
        // This node has received another copy of the version meanwhile.
        Ok(Err(Rejection::Redundant)) => Ok(Done::Spare),
        Ok(Err(Rejection::ReceiptExpired)) | Err(_) => Ok(Done::Later),
        Ok(Err(rejection)) => Err(rejection),
    }
}
