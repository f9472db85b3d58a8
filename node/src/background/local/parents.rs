//! Keeps unreferenced copies of large states from the collector while a patch is expected for them.
//!
//! A standby, a node that returns and a node that catches up all have a version that retention has removed. With that
//! copy as a parent, they need only the changes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::CopyId;
use cairn_store::meta::State;
use cairn_store::segment::{Segment, Standing, Version};

use crate::core::Core;
use crate::env::catalogue::Held;
use crate::transfer::catch_up::PARENT_TIME;

/// Maximum number of copies that are kept as parents.
const PARENTS_MAX: usize = 4096;

/// The copies that are kept, each with the time from which the collector could have deleted it.
#[derive(Default)]
pub(super) struct Parents {
    last_pass: BTreeMap<CopyId, Duration>,
    this_pass: BTreeMap<CopyId, Duration>,
}

impl Parents {
    /// Forgets the copies that the last pass did not keep.
    pub(super) fn begin_pass(&mut self) {
        self.last_pass = std::mem::take(&mut self.this_pass);
    }

    /// Returns whether to keep a copy that could be deleted according to `state`.
    pub(super) async fn keeps(&mut self, core: &Arc<Core>, state: &State, held: Held) -> io::Result<bool> {
        let is_leaving = state.members.get(&core.me()).is_none_or(|member| member.draining);
        // Without room for the whole version, the parent could be in the way of one.
        let space = core.storage.space.seen();
        let is_short = space.free.is_some_and(|free| free < held.size.saturating_add(space.reserve));
        let is_usable = core.transfers.is_large(held.size) && core.env.disk.can_patch(held.copy);
        let segment = state.segments.get(&held.segment).filter(|_| is_usable && !is_leaving && !is_short);
        let Some(segment) = segment.filter(|_| self.this_pass.len() < PARENTS_MAX) else { return Ok(false) };
        let is_newest = is_last_until(core, held, Version(u64::MAX - 1)).await?;
        // A standby waits for the next version for any length of time.
        let is_followed = is_newest && core.agents.runs(&segment.name);
        if segment.versions.contains_key(&held.version) {
            return Ok(is_followed && state.standing(held.segment, held.version, held.copy) == Standing::Open);
        }
        let is_parent = match next_to_repair(state, segment, held.version) {
            Some(next) => is_last_until(core, held, next).await?,
            None => is_newest,
        };
        if !is_parent {
            return Ok(false);
        }
        let now = core.env.clock.now();
        let since = self.last_pass.get(&held.copy).copied().unwrap_or(now);
        self.this_pass.insert(held.copy, since);
        Ok(is_followed || now.saturating_sub(since) < PARENT_TIME)
    }
}

/// Returns the oldest retained version after `version`, if it lacks copies.
fn next_to_repair(state: &State, segment: &Segment, version: Version) -> Option<Version> {
    let (next, record) = segment.versions.range(version.next()..).next()?;
    (state.lacking_copies(segment, record) > 0).then_some(*next)
}

/// Returns whether this node has no newer copy than `held`, up to the version `until`.
async fn is_last_until(core: &Core, held: Held, until: Version) -> io::Result<bool> {
    let catalogue = core.env.catalogue.clone();
    let newest = core.env.blocking(move || catalogue.newest(held.segment, until)).await??;
    Ok(newest.is_some_and(|newest| newest.version == held.version))
}
