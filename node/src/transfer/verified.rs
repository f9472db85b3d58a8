//! Verifies the versions of a large state one after another, and reads the blocks that they share only once.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::disk::Position;
use cairn_store::id::{CopyId, StackId};

use super::Transfers;
use crate::env::PayloadLimits;
use crate::raft::rpc::Verdict;
use crate::storage::verify::verify_slowly;
use crate::support::jobs::Meter;

/// Time for which a verified block is not read again.
const VERIFIED_FOR: Duration = Duration::from_secs(3600);
/// Maximum number of stacks that are remembered.
const STACKS_MAX: usize = 4096;

/// For each stack, the copy that has passed last, and the time at which one was last read whole.
#[derive(Default)]
pub(super) struct VerifiedStacks(Mutex<BTreeMap<StackId, (Position, Duration)>>);

impl VerifiedStacks {
    /// Verifies a copy. If it follows the last verified one in its stack, reads only the blocks that differ.
    pub(super) async fn verify(
        &self,
        transfers: &Transfers,
        copy: CopyId,
        limits: PayloadLimits,
        meter: &Meter,
    ) -> Verdict {
        let Transfers { env, storage, .. } = transfers;
        let info = env.on_disk(move |disk| disk.read_info(copy)).await.ok();
        let Some(position) = info.filter(|info| transfers.is_large(info.size)).and_then(|info| info.position) else {
            return verify_slowly(storage, copy, None, limits, meter).await;
        };
        let is_recent = |at: Duration| env.clock.now().saturating_sub(at) < VERIFIED_FOR;
        let earlier = self.lock().remove(&position.stack);
        let earlier = earlier.filter(|(passed, at)| passed.record < position.record && is_recent(*at));
        let verdict = verify_slowly(storage, copy, earlier.map(|(passed, _)| passed), limits, meter).await;
        let mut stacks = self.lock();
        stacks.retain(|_, (_, at)| is_recent(*at));
        if verdict == Verdict::Good && stacks.len() < STACKS_MAX {
            stacks.insert(position.stack, (position, earlier.map_or(env.clock.now(), |(_, at)| at)));
        }
        verdict
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StackId, (Position, Duration)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
