//! Restores or wipes the data directory of a machine that is off. Both also affect the state, which shares its disk.

use anyhow::Context as _;

use super::site::Site;
use crate::files::Files;
use crate::log::LogStore;
use crate::world::{Action, Oracle};

/// A node that is a cluster of its own, as of one instant.
pub(super) struct NodeBackup {
    disks: (Files, LogStore),
    /// The checks of a cluster go back with its only node.
    oracle: Oracle,
}

impl NodeBackup {
    pub(super) fn of(site: &Site) -> Self {
        Self { disks: site.machine.snapshot(), oracle: site.cluster.oracle.borrow().clone() }
    }

    pub(super) fn restore(self, site: &Site) {
        site.machine.restore(self.disks);
        site.cluster.oracle.replace(self.oracle);
    }
}

/// Empties the directory. Under `--to` it then gets a new cluster. A member is removed first, and joins as a new node.
pub(super) async fn wipe(site: &Site) -> anyhow::Result<()> {
    let Site { cluster, machine, .. } = site;
    if site.session.get().is_some() {
        cluster.act(Action::Wipe(machine.name.clone())).await;
        cluster.act(Action::Found(machine.name.clone())).await;
        cluster.oracle.take();
    } else if remove_member(site).await? {
        cluster.act(Action::Wipe(machine.name.clone())).await;
    }
    Ok(())
}

/// Removes the machine's node. Returns false, and leaves it, if it has the only copy of a version.
async fn remove_member(site: &Site) -> anyhow::Result<bool> {
    let Site { cluster, machine, ledger, .. } = site;
    let node = machine.node_name()?;
    let is_down = || ledger.state()?.node_named(&node).filter(|member| !member.up).map(drop);
    cluster.until("the node to be marked down", is_down).await?;
    let client = cluster.client(cluster.executors_without(&[&machine.name]).first().context("no other node")?)?;
    let preview = client.check_remove_node(&node, false).await?;
    tracing::info!(?preview, "the operator removes a node");
    if preview.lost > 0 || preview.refusal.is_some() {
        return Ok(false);
    }
    client.remove_node(preview.id, false).await?;
    Ok(true)
}
