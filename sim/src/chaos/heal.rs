//! The last phase of a run: all faults end, the cluster must become healthy, and every retained version is read.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::Code;
use cairn_client_requests::save::InMemory;
use cairn_store::digest::Digest;
use cairn_store::id::{CopyId, NodeId};
use cairn_store::meta::State;
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::Ack;
use futures::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep};
use turmoil::net::TcpStream;

use super::client::{Desk, file_of};
use super::{read, removal};
use crate::cluster::Cluster;
use crate::history::{Ask, Reply, machine_of};
use crate::invariants::acknowledged::Kept;
use crate::invariants::healed::{self, Sight};
use crate::invariants::{bounded, deleted, replicated};
use crate::world::Machine;

/// Time limit for the cluster to become healthy.
const HEALTHY_MAX: Duration = Duration::from_secs(90);
/// Time limit for repairs once the cluster is healthy.
const REPLICATED_MAX: Duration = Duration::from_secs(120);
/// Time limit for deleting orphaned copies once they can no longer be referenced. Quarantined copies are compared
/// with the state every 30 seconds, and the collector may be idle for another 30 seconds before that.
const ORPHANS_MAX: Duration = Duration::from_secs(75);
/// Interval between clock jumps while orphaned copies remain. Long enough for one pass of the collectors.
const JUMP_EVERY: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for a node to close a connection that delivers only garbage.
const GARBAGE_MAX: Duration = Duration::from_secs(10);

/// Ends all faults, waits until the cluster is healthy, and reads every retained version.
pub(super) async fn heal_and_read(desk: &Rc<Desk>) -> anyhow::Result<Vec<Kept>> {
    let cluster = &desk.cluster;
    desk.be_calm();
    cluster.heal().await;
    for machine in cluster.machines() {
        machine.disk.clear_failures();
        machine.disk.set_capacity(cluster.spec.disk_bytes);
        machine.slow_disk(1);
        machine.skew.set_wall(0);
    }
    start_all(cluster).await;
    until_healthy(desk).await.context("after all faults had ended")?;
    end_drains(desk).await?;
    // A pending removal may have completed in the meantime.
    until_healthy(desk).await.context("after all drains were cancelled")?;
    replicated(desk, replicated::violations).await.context("before the lost nodes were removed")?;
    removal::remove_absent(desk, executor(desk)?, &names(desk)?).await?;
    save_everywhere(desk).await?;
    until_healthy(desk).await.context("after every executor had saved")?;
    replicated(desk, replicated::violations_with_zones).await?;
    let executors: Vec<_> = living(desk).filter(|machine| machine.role == Role::Executor).cloned().collect();
    let kept = read::everything(desk, &executors).await?;
    check_garbage(desk).await?;
    until_healthy(desk).await.context("after everything was read")?;
    check_orphans(desk).await?;
    Ok(kept)
}

/// Starts every machine that is off and not lost.
pub(super) async fn start_all(cluster: &Cluster) {
    let off: Vec<_> = cluster.machines().iter().filter(|m| !m.is_on() && !m.is_lost()).cloned().collect();
    cluster.start(&off.iter().map(|machine| machine.name.as_str()).collect::<Vec<_>>()).await;
}

/// Returns the machines that are not lost.
fn living(desk: &Desk) -> impl Iterator<Item = &Rc<Machine>> {
    desk.cluster.machines().iter().filter(|machine| !machine.is_lost())
}

/// Returns the node names of the machines that are not lost.
fn names(desk: &Desk) -> anyhow::Result<BTreeSet<NodeName>> {
    living(desk).map(|machine| machine.node_name()).collect()
}

/// Returns an executor that is not lost.
fn executor(desk: &Desk) -> anyhow::Result<&Rc<Machine>> {
    living(desk).find(|machine| machine.role == Role::Executor).context("no executor")
}

/// G: waits until all nodes follow one leader, have applied the same entries, and are marked up.
async fn until_healthy(desk: &Desk) -> anyhow::Result<()> {
    let deadline = Instant::now() + HEALTHY_MAX;
    loop {
        removal::renew_removed(desk).await;
        let wrong = health_violations(desk)?;
        match wrong.first() {
            None => return Ok(()),
            Some(first) if Instant::now() >= deadline => bail!("{first} ({} in total)", wrong.len()),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn health_violations(desk: &Desk) -> anyhow::Result<Vec<String>> {
    let (mut sights, mut here) = (BTreeMap::new(), BTreeSet::new());
    for machine in living(desk) {
        let name = machine.node_name()?;
        let Some(view) = machine.view() else { return Ok(vec![format!("G: {name} is not running")]) };
        let leader = machine.leader().and_then(|leader| leader.parse::<NodeName>().ok());
        here.insert(name.clone());
        sights.insert(name, Sight { leader, state: view.state });
    }
    let members = sights.values().flat_map(|sight| sight.state.members.values());
    let absent: BTreeSet<NodeName> =
        members.map(|member| member.profile.name.clone()).filter(|name| !here.contains(name)).collect();
    Ok(healed::violations(&sights, &absent.into_iter().collect::<Vec<_>>()))
}

/// A check of the copies on the surviving nodes, which returns its violations.
type CopyCheck = fn(&State, &BTreeSet<NodeId>) -> Vec<String>;

/// G: waits until the copies of every version pass `check`.
async fn replicated(desk: &Desk, check: CopyCheck) -> anyhow::Result<()> {
    let deadline = Instant::now() + REPLICATED_MAX;
    loop {
        let wrong = not_replicated(desk, check)?;
        match wrong.first() {
            None => return Ok(()),
            Some(first) if Instant::now() >= deadline => bail!("{first} ({} in total)", wrong.len()),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn not_replicated(desk: &Desk, check: CopyCheck) -> anyhow::Result<Vec<String>> {
    let Some(view) = living(desk).next().and_then(|machine| machine.view()) else { bail!("no node is running") };
    let names = names(desk)?;
    let members = view.state.members.values().filter(|member| names.contains(&member.profile.name));
    Ok(check(&view.state, &members.map(|member| member.id).collect()))
}

async fn end_drains(desk: &Desk) -> anyhow::Result<()> {
    let machine = executor(desk)?;
    let client = desk.cluster.client(&machine.name)?;
    let state = machine.view().context("the node is not running")?.state;
    for member in state.members.values().filter(|member| member.draining) {
        match client.drain(&member.profile.name, false).await {
            // A pending removal has completed in the meantime.
            Err(error) if error.code == Code::NotFound => {}
            ended => ended?,
        }
    }
    Ok(())
}

/// G: checks that every executor can save again, with replicas.
async fn save_everywhere(desk: &Rc<Desk>) -> anyhow::Result<()> {
    let others = living(desk).count().saturating_sub(1);
    for machine in living(desk).filter(|machine| machine.role == Role::Executor) {
        let request = desk.cluster.new_request();
        let bytes = request.0.into_bytes();
        machine.disk.write_spool(&file_of(request), &bytes)?;
        let content = InMemory {
            kind: cairn_store::segment::Kind::File,
            bytes: bytes.into(),
            spool_file: Some(file_of(request)),
        };
        desk.contents.borrow_mut().insert(request, (content, None));
        let ask = Ask::Save {
            digest: Digest::of(&bytes),
            replicas: u8::try_from(others.min(2))?,
            ack: Ack::All,
            keep: 2,
            if_version: None,
            epoch: None,
        };
        let name: Name = format!("after/{}", machine.name).parse()?;
        let reply = desk.call(machine, request, &name, ask).await?;
        machine.disk.remove_spool(&file_of(request));
        ensure!(reply.is_success(), "G: {} cannot save after all faults have ended: {reply:?}", machine.name);
    }
    Ok(())
}

/// H: checks that nodes close a connection that delivers only garbage.
async fn check_garbage(desk: &Desk) -> anyhow::Result<()> {
    let addresses = living(desk).flat_map(|machine| [machine.rpc(), machine.data()]);
    let connected = addresses.map(|address| async move {
        let ended = tokio::time::timeout(GARBAGE_MAX, async {
            let mut stream = TcpStream::connect(address.as_str()).await?;
            stream.write_all(&desk.cluster.rng.bytes(100)).await?;
            // The connection may be reset.
            let _ = stream.read_to_end(&mut Vec::new()).await;
            anyhow::Ok(())
        });
        ended.await.with_context(|| format!("H: {address} did not close a connection that delivered only garbage"))?
    });
    try_join_all(connected).await.map(drop)
}

/// E: checks that, a few hours later, no disk holds an orphaned copy and no referenced copy is missing.
async fn check_orphans(desk: &Rc<Desk>) -> anyhow::Result<()> {
    let deadline = Instant::now() + ORPHANS_MAX;
    let mut jump = Instant::now();
    loop {
        // Nothing happens during these hours, so skip them. The jump is repeated because a pending log stamp undoes
        // it: log time continues from the moment when the stamp is applied.
        if Instant::now() >= jump {
            living(desk).for_each(|machine| machine.skew.jump(COMMIT_WINDOW * 3));
            jump = Instant::now() + JUMP_EVERY;
        }
        // Such a log keeps its base until an operator removes it.
        living(desk).for_each(|machine| machine.disk.remove_surplus_logs());
        let wrong = orphans(desk)?;
        match wrong.first() {
            None => break,
            Some(first) if Instant::now() >= deadline => bail!("{first} ({} in total)", wrong.len()),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
    for machine in living(desk) {
        let (view, name) = (machine.view().context("the node is not running")?, machine.node_name()?);
        let Some(id) = view.state.node_named(&name).map(|member| member.id) else { bail!("{name} is not a member") };
        let durable = |copy: CopyId, digest| machine.disk.durable_digest(copy) == Some(digest);
        let holds = |copy, digest| machine.is_damaged(copy) || durable(copy, digest);
        if let Some(wrong) = deleted::missing((id, &name), &view.state, holds).first() {
            bail!("{wrong}");
        }
    }
    check_spools(desk)
}

/// H: checks that each spool holds only the files of requests whose outcome the client does not know.
fn check_spools(desk: &Desk) -> anyhow::Result<()> {
    let history = desk.history.borrow();
    let left = |machine: &Machine| {
        let calls = history.calls.iter().filter(|call| {
            let may_be_left = match call.ask {
                Ask::Save { .. } => *call.result() == Reply::Unknown,
                // The node creates the file, and creates a second one if it loses power before it replies.
                Ask::Load { stale: true, .. } => machine.boots() > 1 || !call.result().is_success(),
                _ => false,
            };
            may_be_left && machine_of(&call.node) == machine.name
        });
        calls.map(|call| call.request).collect::<BTreeSet<_>>().len() as u64
    };
    let machines: Vec<_> = living(desk).collect();
    let bounds = machines.iter().map(|machine| bounded::Bound {
        node: &machine.name,
        what: "files in its spool",
        found: machine.disk.spooled() as u64,
        most: left(machine),
    });
    match bounded::violations(bounds).first() {
        Some(wrong) => bail!("{wrong}"),
        None => Ok(()),
    }
}

fn orphans(desk: &Desk) -> anyhow::Result<Vec<String>> {
    let mut wrong = Vec::new();
    for machine in living(desk) {
        let (view, name) = (machine.view().context("the node is not running")?, machine.node_name()?);
        let Some(id) = view.state.node_named(&name).map(|member| member.id) else { bail!("{name} is not a member") };
        let on_disk = machine.disk.copies();
        let on_disk = on_disk.into_iter().filter(|copy| !machine.is_damaged(*copy)).collect();
        wrong.extend(deleted::orphans((id, &name), &view.state, &on_disk));
        let aside = machine.disk.quarantined()?;
        wrong.extend(deleted::orphans((id, &name), &view.state, &aside));
        // A copy whose `.toc` is in quarantine or is damaged still keeps its stack.
        if aside.is_empty() && machine.disk.copies().into_iter().all(|copy| !machine.is_damaged(copy)) {
            let unnamed = machine.disk.unnamed_stacks()?;
            wrong.extend(unnamed.iter().map(|stack| format!("E: {name} still has the unused stack {stack}")));
        }
    }
    Ok(wrong)
}
