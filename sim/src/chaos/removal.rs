//! Removal of members: while faults are injected, and at the end of a run for the nodes that were lost.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::Code;
use cairn_store::meta::State;
use cairn_store::node::NodeName;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Desk, TIMEOUT};
use crate::rng::SplitMix;
use crate::world::{Action, Machine};

/// Time-out of a removal while faults are injected.
const REMOVAL_MAX: Duration = Duration::from_secs(12);
/// How long to wait for a removed node to stop. It may be cut off from every node that could notify it.
const STOP_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The removal of one member.
pub(super) struct Removal<'a> {
    pub(super) desk: &'a Desk,
    /// The machine whose node is removed.
    pub(super) machine: &'a Machine,
    /// The machine that receives the request.
    pub(super) at: &'a Machine,
    /// Duration of the drain before the removal, if there is one.
    pub(super) span: Duration,
    pub(super) rng: &'a SplitMix,
}

impl Removal<'_> {
    /// Removes the node, with or without draining it first. A concurrent request may repeat the removal or cancel the
    /// drain. Returns whether the node was removed, since the request may be refused or time out. The machine of a
    /// removed node rejoins as a new node.
    pub(super) async fn carry_out(self) -> anyhow::Result<bool> {
        let Self { desk, machine, at, span, rng } = self;
        let node = machine.node_name()?;
        let member = at.view().and_then(|view| view.state.node_named(&node).cloned());
        let Some(id) = member.map(|member| member.id) else { return Ok(false) };
        let client = desk.cluster.client_for(&at.name, TIMEOUT)?;
        desk.note_drain(&node);
        if rng.below(2) == 0 {
            // Ignore errors: a request without a reply may still take effect, and the removal drains too.
            let _ = client.drain(&node, true).await;
            sleep(span).await;
        }
        let asked = timeout(REMOVAL_MAX, client.remove_node(id, false));
        let meanwhile = timeout(REMOVAL_MAX, async {
            match rng.below(4) {
                0 => client.remove_node(id, false).await,
                1 => {
                    sleep(span / 4).await;
                    client.drain(&node, false).await
                }
                _ => Ok(()),
            }
        });
        let (asked, meanwhile) = futures::join!(asked, meanwhile);
        tracing::info!(%node, ?asked, ?meanwhile, "node removal finished");
        if !is_removed(desk, machine) {
            // A pending request may still take effect.
            sleep(TIMEOUT).await;
            let _ = timeout(REMOVAL_MAX, client.drain(&node, false)).await;
        }
        if !is_removed(desk, machine) {
            return Ok(false);
        }
        desk.tally.call("remove a node done".into());
        let deadline = Instant::now() + STOP_MAX;
        while machine.is_on() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // A node that is still cut off must stop once the network has healed.
        if !machine.is_on() {
            renew(desk, machine).await;
        }
        Ok(true)
    }
}

/// Whether any running node knows that the machine's node was removed.
fn is_removed(desk: &Desk, machine: &Machine) -> bool {
    let knows = |state: State| state.removed.values().any(|incarnation| *incarnation == machine.incarnation());
    desk.cluster.machines().iter().filter_map(|machine| machine.view()).any(|view| knows(view.state))
}

/// Wipes a machine that is off and lets it join as a new node.
async fn renew(desk: &Desk, machine: &Machine) {
    desk.cluster.act(Action::Wipe(machine.name.clone())).await;
    desk.cluster.start(&[&machine.name]).await;
}

/// Lets the machines of removed nodes that have stopped rejoin as new nodes. A removed node that keeps running fails
/// the health check. The exception is a node that was removed before it learnt of any member: it has no one to ask,
/// so its operator stops it.
pub(super) async fn renew_removed(desk: &Desk) {
    for machine in desk.cluster.machines().iter().filter(|machine| !machine.is_lost()) {
        if (!machine.is_on() || machine.knows_no_member()) && is_removed(desk, machine) {
            desk.cluster.crash(&[&machine.name]).await;
            renew(desk, machine).await;
        }
    }
}

/// Removes every member that is not in `here`, even if it held the last copy of a version. R14: checks that a removed
/// incarnation cannot rejoin.
pub(super) async fn remove_absent(desk: &Desk, at: &Machine, here: &BTreeSet<NodeName>) -> anyhow::Result<()> {
    let client = desk.cluster.client(&at.name)?;
    let state = at.view().context("the node is not running")?.state;
    for member in state.members.values().filter(|member| !here.contains(&member.profile.name)) {
        let name = &member.profile.name;
        desk.note_drain(name);
        let preview = client.check_remove_node(name, true).await?;
        ensure!(preview.refusal.is_none(), "G: {name} cannot be removed: {:?}", preview.refusal);
        client.remove_node(member.id, true).await.with_context(|| format!("G: the removal of {name} failed"))?;
        let keys = state.access.nodes.get(&member.id).copied();
        match client.join_with(member.incarnation, member.profile.clone(), keys).await {
            Err(error) if error.code == Code::Conflict => {}
            other => bail!("I: {name} was removed, but its request to rejoin returned {other:?}"),
        }
        desk.tally.call("remove a node done".into());
    }
    let view = at.view().context("the node is not running")?;
    let voting: Vec<_> = view.membership.membership().nodes().map(|(id, _)| *id).collect();
    let members: Vec<_> = view.state.members.keys().map(|id| id.0).collect();
    ensure!(voting == members, "G: the Raft membership is {voting:?}, but the members are {members:?}");
    Ok(())
}
