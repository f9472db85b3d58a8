//! Liveness and readiness of one node. Liveness never depends on other nodes, but readiness does.

use std::fmt;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use crate::core::Core;

/// Time without a reply after which the disk counts as broken. The disk is polled every second.
const DISK_SILENCE_MAX: Duration = Duration::from_secs(15);
/// Time-out for getting the leader's read index and applying the log up to it.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// One readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadinessCheck {
    /// One-word name of the check.
    pub name: &'static str,
    /// Reason for the failure. `None` if the check passed.
    pub failed: Option<String>,
}

impl fmt::Display for ReadinessCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.failed {
            None => write!(f, "{} ok", self.name),
            Some(why) => write!(f, "{} failed: {why}", self.name),
        }
    }
}

/// Checks that the process and its disk are healthy.
///
/// # Errors
/// A description of the problem.
pub fn live(core: &Core) -> Result<(), String> {
    if let Some(why) = core.stop.why() {
        return Err(format!("the node cannot continue: {why}"));
    }
    let silent = core.env.clock.now().saturating_sub(core.storage.space.seen().at);
    if silent > DISK_SILENCE_MAX {
        return Err(format!("the disk has not responded for {} s", silent.as_secs()));
    }
    Ok(())
}

/// Runs all readiness checks.
pub async fn ready(core: &Core) -> Vec<ReadinessCheck> {
    let check = |name, done: Result<(), String>| ReadinessCheck { name, failed: done.err() };
    let ending = if core.stop.is_set() { Err("it is shutting down".to_owned()) } else { Ok(()) };
    let deadline = core.env.clock.now() + READY_TIMEOUT;
    let index = core.cluster.read_index(deadline).await;
    let state = match &index {
        Ok(index) => caught_up(core, *index, deadline).await,
        Err(_) => Err("the commit index is unknown without a leader".into()),
    };
    vec![
        check("node", live(core).and(ending)),
        check("leader", index.map(drop).map_err(|e| e.message)),
        check("state", state),
        check("disk", disk(core)),
    ]
}

/// Returns whether this node owns `name` for a running application: under a lease, or under a cluster manager's agent
/// that takes none. A node without a quorum cannot know that, so at most one node at a time says yes.
pub async fn is_primary(core: &Core, name: &str) -> bool {
    let Ok(view) = core.cluster.read(core.env.clock.now() + READY_TIMEOUT).await else { return false };
    let segment = name.parse().ok().and_then(|name| view.state.by_name(&name));
    segment.is_some_and(|segment| {
        segment.owner == Some(core.me())
            && (view.state.lease(segment.id).is_some() || core.agents.may_be_managed(&segment.name))
    })
}

async fn caught_up(core: &Core, index: Option<crate::raft::types::LogId>, deadline: Duration) -> Result<(), String> {
    let Some(view) = core.cluster.applied(index, deadline).await else {
        let applied = core.cluster.raft_metrics.borrow_watched().last_applied.map_or(0, |log| log.index());
        let committed = index.map_or(0, |log| log.index());
        return Err(format!("applied only {applied} of {committed} committed entries"));
    };
    match view.state.members.contains_key(&core.me()) {
        true => Ok(()),
        false => Err("this node is not a member".into()),
    }
}

fn disk(core: &Core) -> Result<(), String> {
    let seen = core.storage.space.seen();
    match seen.free {
        None => Err("its free space is not known yet".into()),
        Some(free) if seen.low => Err(format!("{free} bytes are free, but {} are kept as a reserve", seen.reserve)),
        Some(_) => Ok(()),
    }
}
