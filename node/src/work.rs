//! Background loops. Each reads the latest applied state, consults a planner and executes the plan.
//!
//! - [`lead`]: the leader's duties: advancing log time, marking members up or down, choosing voters, expiry;
//! - [`handover`]: transfers the leadership if this node's disk is full or the node is draining;
//! - [`succession`]: starts an election early when the leader has evidently failed;
//! - [`disown`]: releases the segments that draining nodes own;
//! - [`reach`]: checks whether this node can reach global storage;
//! - [`archive`]: uploads versions to global storage;
//! - [`sweep`]: the only code that deletes versions from global storage;
//! - [`backup`]: uploads metadata backups to global storage;
//! - [`adopt`]: adopts this node's copies from a former cluster;
//! - [`collect`]: the only code that deletes published copies, once they can never be referenced again;
//! - [`journal`]: makes small copies durable, and later their files;
//! - [`repair`]: on the leader, re-replicates versions and retires surplus copies;
//! - [`scrub`]: verifies every copy periodically;
//! - [`space`]: monitors free disk space;
//! - [`leave`]: stops the node after its removal;
//! - [`describe`]: registers this node's profile with the cluster if it has changed;
//! - [`keys`]: registers this node's keys, and fetches the secret of the cluster's key;
//! - [`seek`]: finds members whose addresses have all changed;
//! - [`quorum`]: logs why there is no quorum;
//! - [`upgrade`]: raises the cluster's level when all members support the next one.

pub mod adopt;
pub mod archive;
pub mod backup;
pub mod collect;
pub mod describe;
pub mod disown;
pub mod handover;
pub mod journal;
pub mod keys;
pub mod lead;
pub mod leave;
pub mod quorum;
pub mod reach;
pub mod repair;
pub mod scrub;
pub mod seek;
pub mod space;
pub mod succession;
pub mod sweep;
pub mod upgrade;

use std::sync::Arc;

use crate::core::Core;

/// Starts the background loops. They end at the latest when the node stops.
pub(crate) fn start(core: &Arc<Core>) {
    core.env.spawn(lead::lead(core.clone()));
    core.env.spawn(space::watch_space(core.clone()));
    core.env.spawn(adopt::adopt(core.clone()));
    core.env.spawn(collect::collect(core.clone()));
    core.env.spawn(describe::describe(core.clone()));
    core.env.spawn(keys::keep_keys(core.clone()));
    core.env.spawn(leave::leave(core.clone()));
    core.env.spawn(quorum::report(core.clone()));
    core.env.spawn(repair::repair(core.clone()));
    core.env.spawn(scrub::scrub(core.clone()));
    core.env.spawn(reach::reach(core.clone()));
    core.env.spawn(archive::archive_all(core.clone()));
    core.env.spawn(sweep::sweep(core.clone()));
    core.env.spawn(backup::back_up(core.clone()));
    core.env.spawn(upgrade::finish_upgrade(core.clone()));
    core.env.spawn(upgrade::bar_older_programs(core.clone()));
}
