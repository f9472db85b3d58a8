//! The role that a node joined with, which can never change.
//!
//! The cluster's state has the role, but reading it takes as much memory and time as a start. The file `role` in the
//! data directory therefore repeats it as `INCARNATION ROLE`. A node that lacks the file writes it when it runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_node::config::{Config, ConfigError};
use cairn_node::core::Core;
use cairn_store::id::Incarnation;
use cairn_store::node::Role;

use crate::data_dir::{durable, identity, is_removed};

/// Name of the file in the data directory.
pub(crate) const ROLE_FILE: &str = "role";

/// Fails if `node.role` differs from the recorded role. A missing or unreadable record proves nothing.
pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    let Ok(Some(identity)) = identity(&config.dir) else { return Ok(()) };
    match recorded(&config.dir, identity.incarnation) {
        // A removed node has no role to keep.
        Some(role) if role != config.role && matches!(is_removed(&config.dir), Ok(false)) => {
            Err(config.wrong_role(role))
        }
        _ => Ok(()),
    }
}

/// Records the role that the cluster has registered. A failure is only logged, because the cluster still refuses
/// another role.
pub(crate) fn record(dir: &Path, incarnation: Incarnation, role: Role) {
    if recorded(dir, incarnation) != Some(role)
        && let Err(error) = durable::write(&dir.join(ROLE_FILE), &text(incarnation, role))
    {
        tracing::warn!(%error, "cannot record the node's role");
    }
}

/// Records the role of a running node as soon as its state lists it as a member.
pub(crate) async fn record_when_known(core: Arc<Core>, dir: PathBuf) {
    let (me, incarnation) = (core.me(), core.cluster.identity.incarnation);
    let mut view = core.cluster.view.clone();
    if view.wait_for(|view| view.state.members.contains_key(&me)).await.is_err() {
        return;
    }
    let member = core.now().state.members.get(&me).cloned();
    if let Some(member) = member.filter(|member| member.incarnation == incarnation) {
        // The call fails only while the process exits.
        let _ = core.env.blocking(move || record(&dir, incarnation, member.profile.role)).await;
    }
}

fn recorded(dir: &Path, incarnation: Incarnation) -> Option<Role> {
    let found = durable::read(&dir.join(ROLE_FILE)).ok()??;
    [Role::Executor, Role::Storage].into_iter().find(|role| found == text(incarnation, *role))
}

fn text(incarnation: Incarnation, role: Role) -> String {
    format!("{incarnation} {role}\n")
}
