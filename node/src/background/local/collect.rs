//! The collector: compares the copies on disk with the applied state, and deletes those that are no longer needed.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use cairn_store::crash_point;
use cairn_store::id::ClusterId;
use cairn_store::meta::State;
use cairn_store::plan::collect::{Found, collectable};
use cairn_store::segment::CopyState;
use cairn_store::time::LogTime;

use super::last_copies::{LastCopies, is_last};
use super::parents::Parents;
use crate::core::Core;
use crate::core::pace::Pace;
use crate::env::catalogue::Held;
use crate::env::{Disk, is_transient};
use crate::storage::verify::verify;
use crate::support::repeats::routine;

/// Number of catalogue entries that are read in one step.
const PAGE: usize = 256;
/// Maximum number of copies that are deleted together. They share fsyncs, and loads wait meanwhile.
const DELETIONS_MAX: usize = 64;
/// Delay after a pass over all copies.
const PASS_DELAY: Duration = Duration::from_secs(2);
/// Delay after a pass that deleted nothing, as a multiple of its duration. A node may have millions of copies.
const IDLE_DELAY_FACTOR: u32 = 10;
/// Upper bound of that delay.
const IDLE_DELAY_MAX: Duration = Duration::from_secs(30);

/// Minimum interval between checks that this node's referenced copies exist on disk.
const COMPARE_EVERY: Duration = Duration::from_secs(30);

/// Collects copies until the node stops.
pub async fn collect(core: Arc<Core>) {
    // Catch up first: only a current state shows which copies should be here.
    while !core.stop.is_set() && core.cluster.read(core.env.clock.now() + core.limits.idle).await.is_err() {}
    let mut compared: Option<Duration> = None;
    let mut are_tails_converted = false;
    let mut parents = Parents::default();
    let mut last_copies = LastCopies::default();
    let mut pace = Pace::new(&core);
    while !core.stop.is_set() {
        let begun = core.env.clock.now();
        let passed = async {
            // Repeat the comparison, so that a report that reached no leader is not lost.
            if compared.is_none_or(|at| begun.saturating_sub(at) >= COMPARE_EVERY) {
                compared = Some(begun);
                compare(&core).await?;
            }
            let gone = pass(&core, &mut parents, &mut last_copies).await?;
            last_copies.end_pass(&core);
            are_tails_converted = are_tails_converted || convert_tails(&core).await?;
            io::Result::Ok(gone)
        };
        let delay = match passed.await {
            Ok(0) => {
                let took = core.env.clock.now().saturating_sub(begun);
                (took * IDLE_DELAY_FACTOR).clamp(PASS_DELAY, IDLE_DELAY_MAX)
            }
            Ok(_) => PASS_DELAY,
            Err(e) if is_transient(&e) => {
                tracing::warn!(error = %e, "failed to clean up local storage; will retry");
                PASS_DELAY
            }
            Err(e) => {
                core.stop.fault(format!("failed to clean up local storage: {e}"));
                return;
            }
        };
        pace.rest(delay).await;
    }
}

/// Converts the copies that 0.3.0 has left without a `.toc`. Returns false if that must wait for free space.
async fn convert_tails(core: &Core) -> io::Result<bool> {
    if core.storage.space.is_low() {
        return Ok(false);
    }
    match core.env.on_disk(Disk::convert_tails).await {
        Err(error) if error.kind() == ErrorKind::StorageFull => Ok(false),
        converted => converted.map(|()| true),
    }
}

/// Makes one pass over this node's copies. Returns the number deleted.
async fn pass(core: &Arc<Core>, parents: &mut Parents, last_copies: &mut LastCopies) -> io::Result<usize> {
    parents.begin_pass();
    let (mut after, mut gone): (Option<Held>, usize) = (None, 0);
    loop {
        let catalogue = core.env.catalogue.clone();
        let page = core.env.blocking(move || catalogue.page(after.as_ref(), PAGE)).await??;
        let Some(last) = page.last() else { return Ok(gone) };
        after = Some(*last);
        let (state, mut due) = (core.now().state, Vec::new());
        let mut page = page.into_iter().peekable();
        while let Some(held) = page.next() {
            last_copies.consider(&state, core.me(), held);
            // The next version is the better parent.
            let has_child =
                page.peek().is_some_and(|next| (next.segment, next.version) == (held.segment, held.version.next()));
            if may_collect(core, &state, &held, core.cluster.id(), held.until)
                && (has_child || !parents.keeps(core, &state, held).await?)
            {
                due.push(held);
            }
        }
        gone += delete_due(core, &due).await?;
    }
}

/// Deletes those of this cluster's `copies` that are no longer needed. Returns their number.
pub(crate) async fn delete_due(core: &Arc<Core>, copies: &[Held]) -> io::Result<usize> {
    let state = core.now().state;
    let is_due = |held: &&Held| may_collect(core, &state, held, core.cluster.id(), held.until);
    let (due, mut gone): (Vec<Held>, usize) = (copies.iter().filter(is_due).copied().collect(), 0);
    for some in due.chunks(DELETIONS_MAX) {
        // Receipts may have been renewed since the catalogue was read. The lock blocks renewals during deletion.
        let _guard = core.storage.deleting.lock().await;
        let (deleting, some) = (core.clone(), some.to_vec());
        gone += core.env.on_disk(move |disk| delete(&deleting, disk, some)).await?;
    }
    Ok(gone)
}

/// Reports referenced copies that are absent from the disk, and deletes quarantined copies that the cluster no longer
/// lists.
async fn compare(core: &Core) -> io::Result<()> {
    let quarantined = core.env.on_disk(Disk::quarantined).await?;
    let (state, me) = (core.now().state, core.me());
    // This scans every segment, so it runs on a blocking thread.
    let gone = move |disk: &Disk| {
        let records = state.segments.values().flat_map(|s| s.versions.values().map(move |record| (s.id, record)));
        let copies = records.flat_map(|(segment, record)| record.copies.iter().map(move |copy| (segment, copy)));
        let mine = copies.filter(|(_, copy)| copy.node == me && copy.state == CopyState::Durable);
        let is_gone = |copy| disk.has_bytes(copy).is_ok_and(|has| !has);
        Ok(mine.filter(|(_, copy)| is_gone(copy.id)).map(|(segment, copy)| (segment, copy.id)).collect::<Vec<_>>())
    };
    // These copies were quarantined while the cluster was unreachable, or deleted from outside.
    for (segment, copy) in core.env.on_disk(gone).await? {
        // If the report fails, the next comparison repeats it.
        let verdict = verify(&core.storage, copy, Arc::default()).await;
        core.storage.act_on(copy, Some(segment), verdict).await;
    }
    // A copy quarantined in a former cluster is not listed in any state, but may be all that is left of a version.
    if quarantined.is_empty() || core.env.on_disk(Disk::has_former).await? {
        return Ok(());
    }
    let state = core.now().state;
    let listed = core.env.blocking(move || state.copies_on(me)).await?;
    for copy in quarantined.into_iter().filter(|copy| !listed.contains(copy)) {
        tracing::info!(%copy, "deleting a quarantined copy");
        core.env.on_disk(move |disk| disk.forget(copy)).await?;
    }
    Ok(())
}

/// Whether a copy may be deleted, according to one applied state that was read after the copy was seen (R1).
fn may_collect(core: &Core, state: &State, held: &Held, cluster: ClusterId, until: LogTime) -> bool {
    // An unreferenced copy may be missing elsewhere, or be the last resort after this node's removal.
    let all_stay = state.is_recovering() || state.removed.contains_key(&core.me());
    // An adopted copy may not have been confirmed yet (R12).
    let unconfirmed = state.origin.is_some() && core.storage.foreign_copies.is_unfinished(held.copy);
    let standing = state.standing(held.segment, held.version, held.copy);
    !all_stay
        && !unconfirmed
        && !is_last(state, core.me(), held)
        && collectable(Found { cluster, standing, until }, core.cluster.id(), state.time)
}

/// Deletes the copies whose current `.toc` still allows that and that no load protects. Returns their number.
fn delete(core: &Core, disk: &Disk, copies: Vec<Held>) -> io::Result<usize> {
    let (state, mut due) = (core.now().state, Vec::new());
    for held in copies.into_iter().filter(|held| !core.storage.is_kept(held.segment, held.version)) {
        let (cluster, until, exists) = match disk.read_info(held.copy) {
            Ok(info) => (info.cluster, info.until, true),
            // Without a `.toc` the file is no longer a copy. If the `.toc` is corrupt, the last known expiry applies.
            Err(e) if e.kind() == ErrorKind::NotFound => (core.cluster.id(), held.until, false),
            Err(e) if e.kind() == ErrorKind::InvalidData => (core.cluster.id(), held.until, true),
            Err(e) => return Err(e),
        };
        if may_collect(core, &state, &held, cluster, until) {
            if exists {
                routine!(core.cluster, held.segment, "deleting a copy", copy = %held.copy);
            }
            crash_point!("retire.decided");
            due.push(held);
        }
    }
    disk.unlink_all(&due.iter().map(|held| held.copy).collect::<Vec<_>>())?;
    for held in &due {
        crash_point!("retire.removed");
        core.env.catalogue.remove(held)?;
        crash_point!("retire.unlisted");
    }
    Ok(due.len())
}
