//! Looks after the stacks of patches: finds the copies that share damage, compacts, removes unused stacks, and
//! stores the checksums of their bases.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::StackId;

use super::room::{Examined, is_harmless, relieve};
use crate::core::Core;
use crate::env::{Disk, is_transient};
use crate::support::repeats::routine;

/// Delay between two passes.
const PASS_DELAY: Duration = Duration::from_secs(1);
/// A stack within this fraction of the largest small copy is not compacted. That is 256 KiB.
const GRACE_DIVISOR: u64 = 4;

/// Finds the copies that share damage, until the node stops. It does not wait for a compaction, which may take long.
pub async fn follow_damage(core: Arc<Core>) {
    while !core.stop.is_set() {
        match core.env.disk.next_damage() {
            Some(damage) => core.storage.check_shared(damage).await,
            None => core.env.rest(PASS_DELAY).await,
        }
    }
}

/// Compacts and removes stacks, until the node stops.
pub async fn keep_stacks(core: Arc<Core>) {
    core.env.disk.set_compaction_grace(core.limits.small_bytes / GRACE_DIVISOR);
    let mut examined = None;
    while !core.stop.is_set() {
        match pass(&core, &mut examined).await {
            Ok(()) => {}
            Err(error) if is_transient(&error) => tracing::warn!(%error, "failed to clean up patches; will retry"),
            Err(error) => return drop(core.storage.refuse_io(&error)),
        }
        core.env.rest(PASS_DELAY).await;
    }
}

/// Alternates between removing and compacting, because each compaction soon leaves an unused stack.
async fn pass(core: &Arc<Core>, examined: &mut Examined) -> io::Result<()> {
    let disk = &core.env.disk;
    relieve(core, examined).await?;
    // A small state that is patched without a rest is due again at once. Its new stack waits for the next pass.
    let mut due = std::iter::from_fn(|| disk.next_to_compact()).take(disk.count_to_compact());
    while !core.stop.is_set() {
        if disk.has_released_stacks() {
            core.env.on_disk(Disk::sweep_stacks).await?;
        }
        let Some(stack) = due.next() else { break };
        match core.storage.compact(stack).await {
            Ok(()) => routine!(core.cluster, "local storage", "compacted a stack of patches", %stack),
            // The stack's next patch makes it due again.
            Err(error) if is_harmless(&error) => {
                tracing::warn!(%stack, %error, "failed to compact a stack of patches")
            }
            Err(error) => return Err(error),
        }
    }
    // They are only a cache, and a patch finds any damage by itself.
    if let Some(stack) = disk.next_without_units()
        && let Err(error) = store_units(core, stack).await
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%stack, %error, "failed to store the checksums of a base");
    }
    Ok(())
}

async fn store_units(core: &Core, stack: StackId) -> io::Result<()> {
    let mut writer = Some(core.env.on_disk(move |disk| disk.begin_units(stack)).await?);
    while let Some(unfinished) = writer.filter(|_| !core.stop.is_set() && !core.storage.space.is_low()) {
        writer = core.env.on_disk(move |disk| disk.continue_units(unfinished)).await?;
    }
    Ok(())
}
