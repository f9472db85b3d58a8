//! Keeps the records of an ended commit log that no version has received (R25).
//!
//! A keeper that was away may return with more records than the closed log had. Before it deletes its files, it asks the
//! members for a [`LogClosure`]. Without one, a running keeper has closed the log, and later records were never confirmed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::commit_log::LogClosure;
use cairn_store::id::NodeId;
use cairn_store::meta::{State, keepers};
use cairn_store::plan::commit_log::Completeness;
use futures::future::join_all;

use crate::commit_log::{Comparison, KeptLog};
use crate::core::Core;

/// Time for which a restarted keeper waits for a member that is down, and may have a closure.
const MEMBER_WAIT_MAX: Duration = Duration::from_hours(24);
/// Interval between two checks whether the closures are still needed.
const CLOSURE_INTERVAL: Duration = Duration::from_secs(60);

/// The search for the end of one log.
#[derive(Default)]
pub(super) struct EndSearch {
    /// The last record that is known to be in a version.
    folded: u64,
    /// The members that have replied.
    replied: BTreeSet<NodeId>,
    /// The closure with the fewest records in their replies.
    closure: Option<LogClosure>,
    /// The time of the first request.
    begun: Option<Duration>,
}

impl EndSearch {
    /// Records how far the log is folded, if the state still has it.
    pub(super) fn observe(&mut self, state: &State, log: &KeptLog) {
        let base = log.state().base.0;
        self.folded =
            keepers::head(state, log.segment, log.id).map_or(self.folded.max(base.position), |head| head.position);
    }

    /// Returns whether a log that the state no longer needs may be deleted.
    pub(super) async fn allows_deletion(&mut self, core: &Core, log: &KeptLog) -> bool {
        let seal = log.seal();
        if seal.position <= self.folded || !core.now().state.segments.contains_key(&log.segment) {
            return true;
        }
        let id = log.id;
        if log.state().surplus > 0 {
            return core.env.on_disk(move |disk| disk.has_log(id)).await.is_ok_and(|exists| !exists);
        }
        let has_all_replies = self.ask_members(core, log, seal.is_recovered).await;
        let Some(closure) = self.closure.clone().filter(|closure| closure.position < seal.position) else {
            return has_all_replies || self.closure.is_some();
        };
        let position = closure.position.max(self.folded);
        if core.logs.compare(id, position, &closure.keepers).await.completeness == Completeness::Proven {
            return true;
        }
        // With a closure of its own, this node needs no other after a restart, and `cairnd export` finds the log.
        if core.logs.add_closure(LogClosure { position, ..closure }).await.is_ok() {
            let records = seal.position - position;
            log.state().surplus = records;
            tracing::error!(log = %id, segment = %log.segment, records, "keeping records of a commit log that no version has");
        }
        false
    }

    /// Asks the members that have not replied yet. Returns whether no further reply is awaited.
    async fn ask_members(&mut self, core: &Core, log: &KeptLog, is_recovered: bool) -> bool {
        let state = core.now().state;
        let now = core.env.clock.now();
        let is_asked = |node: &NodeId| !self.replied.contains(node) && (state.is_up(*node) || *node == core.me());
        let asked: Vec<NodeId> = state.members.keys().copied().filter(is_asked).collect();
        let replies = join_all(asked.iter().map(|node| core.logs.request_closure(*node, log.id))).await;
        for (node, reply) in asked.into_iter().zip(replies) {
            let Some(closure) = reply else { continue };
            self.replied.insert(node);
            self.closure = self.closure.take().into_iter().chain(closure).min_by_key(|closure| closure.position);
        }
        // A running keeper ends many logs while a member is down, and each would hold its base.
        let is_awaited = |node: &NodeId| !self.replied.contains(node) && (is_recovered || state.is_up(*node));
        !state.members.keys().any(is_awaited) || now >= *self.begun.get_or_insert(now) + MEMBER_WAIT_MAX
    }
}

/// Deletes each closure once no keeper can have later records, until the node stops.
pub(super) async fn delete_closures(core: Arc<Core>) {
    let mut unneeded_before = BTreeSet::new();
    while !core.stop.is_set() {
        core.env.clock.sleep(CLOSURE_INTERVAL).await;
        let closures = core.logs.spare_closures();
        if closures.is_empty() {
            continue;
        }
        let Ok(view) = core.cluster.read(core.env.clock.now() + core.limits.idle).await else { continue };
        let mut unneeded = BTreeSet::new();
        for closure in closures {
            if is_needed(&core, &view.state, &closure).await {
                continue;
            }
            // A keeper with a damaged log shows no records, and gets one interval to find the closure.
            if unneeded_before.contains(&closure.log) {
                core.logs.remove_closure(closure.log).await;
            } else {
                unneeded.insert(closure.log);
            }
        }
        unneeded_before = unneeded;
    }
}

async fn is_needed(core: &Core, state: &State, closure: &LogClosure) -> bool {
    if !state.segments.contains_key(&closure.segment) {
        return false;
    }
    if state.open_log(closure.segment).is_some_and(|log| log.id == closure.log) {
        return true;
    }
    let Comparison { completeness, is_pending } =
        core.logs.compare(closure.log, closure.position, &closure.keepers).await;
    is_pending || completeness == Completeness::Exceeded
}
