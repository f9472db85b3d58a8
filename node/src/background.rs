//! Background loops. Each reads the latest applied state, consults a planner and executes the plan.
//!
//! - [`leader`]: the leader's duties, among them repair;
//! - [`member`]: this node's membership;
//! - [`local`]: this node's disk and its copies;
//! - [`global`]: global storage.

pub mod global;
pub mod leader;
pub mod local;
pub mod member;

use std::sync::Arc;

use crate::core::Core;

/// Starts the background loops. They end at the latest when the node stops.
pub(crate) fn start(core: &Arc<Core>) {
    core.env.spawn(member::founding::found(core.clone()));
    core.env.spawn(leader::duties::lead(core.clone()));
    core.env.spawn(local::space::watch_space(core.clone()));
    core.env.spawn(local::metadata::estimate_metadata(core.clone()));
    core.env.spawn(local::adopt::adopt(core.clone()));
    core.env.spawn(local::collect::collect(core.clone()));
    core.env.spawn(local::commit_logs::tend_logs(core.clone()));
    core.env.spawn(local::stacks::keep_stacks(core.clone()));
    core.env.spawn(local::stacks::follow_damage(core.clone()));
    core.env.spawn(member::describe::describe(core.clone()));
    core.env.spawn(member::usage::report_usage(core.clone()));
    core.env.spawn(local::repeats::log_repeats(core.clone()));
    core.env.spawn(member::keys::keep_keys(core.clone()));
    core.env.spawn(member::leave::leave(core.clone()));
    core.env.spawn(member::quorum::report(core.clone()));
    core.env.spawn(leader::repair::repair(core.clone()));
    core.env.spawn(local::scrub::scrub(core.clone()));
    core.env.spawn(global::reach::reach(core.clone()));
    core.env.spawn(global::archive::archive_all(core.clone()));
    core.env.spawn(global::sweep::sweep(core.clone()));
    core.env.spawn(global::backup::back_up(core.clone()));
    core.env.spawn(global::look_up::look_up(core.clone()));
    core.env.spawn(leader::upgrade::finish_upgrade(core.clone()));
    core.env.spawn(leader::upgrade::bar_older_programs(core.clone()));
    if let Some(histories) = core.histories.clone().filter(|_| core.global.objects().is_some()) {
        core.env.spawn(global::histories::start_uploaders(core.clone(), histories));
    }
    if core.global.objects().is_some() {
        core.env.spawn(global::sweep::hold(core.clone()));
    }
}
