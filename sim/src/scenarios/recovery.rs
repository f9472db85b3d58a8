//! A majority of the voters is lost permanently. A new cluster is restored from one node's state and adopts the
//! copies in the surviving data directories, despite crashes along the way. In the end, every version is fully
//! replicated.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::{Adoption, Recovery, SaveRequest};
use cairn_store::id::NodeId;
use cairn_store::meta::{Backup, Phase, State};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Epoch, Segment};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::disk::Part;
use crate::world::{Action, Machine, Oracle};

/// Number of segments. Each has two versions.
const SEGMENTS: usize = 10;
/// Time limit for adopting all copies.
const FOUND_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let nodes = cluster.executors_without(&[]);
    let mut names: Vec<Name> = Vec::new();
    for number in 0..SEGMENTS {
        let name: Name = format!("job/{number}").parse()?;
        let saver = nodes.get(number % nodes.len()).context("no node")?;
        for _ in 0..2 {
            // With copies on four of six machines, any three machines have at least one.
            let request = SaveRequest { replicas: 3, ..cluster.save_request(name.as_str())? };
            let bytes = cluster.rng.bytes(1 + cluster.rng.index(200_000));
            cluster.save_with(saver, &request, &bytes).await??;
        }
        names.push(name);
    }
    cluster.until_journals_are_empty().await?;
    let state = cluster
        .until("the same state everywhere", || {
            let states: Option<Vec<_>> = cluster.machines().iter().map(|m| Some(m.view()?.state)).collect();
            let same = |states: &Vec<State>| states.array_windows().all(|[a, b]| a.revision == b.revision);
            states.filter(same)?.pop()
        })
        .await?;

    // All machines lose power simultaneously, and three of the five voters lose their disks.
    let all: Vec<String> = cluster.machines().iter().map(|machine| machine.name.clone()).collect();
    let mut left = all.clone();
    let mut lost = Vec::new();
    while lost.len() < 3 {
        let drawn = cluster.rng.index(left.len());
        if left.get(drawn).is_some_and(|name| name != "s1") {
            lost.push(left.remove(drawn));
        }
    }
    cluster.act(Action::Crash(all.clone())).await;
    cluster.oracle.replace(Oracle::default());
    for name in &lost {
        cluster.act(Action::Wipe(name.clone())).await;
    }
    for (number, name) in left.iter().enumerate() {
        cluster.act(Action::LayAside { name: name.clone(), founds: number == 0 }).await;
    }

    let rotten = rot_one(&cluster, &state, &left)?;

    // The first survivor creates the new cluster and restores the old state, losing power at a random time.
    let first = left.first().context("no machine survived")?.clone();
    cluster.start(&[&first]).await;
    cluster.leader().await?;
    let backup = Backup { taken: Default::default(), state: state.clone() };
    let (client, restored) = (cluster.client(&first)?, Rc::new(backup));
    let restore = async { Ok::<_, anyhow::Error>(client.restore(&restored, |_| {}).await?) };
    let outage = async {
        sleep(Duration::from_millis(cluster.rng.below(60))).await;
        cluster.crash(&[&first]).await;
        cluster.start(&[&first]).await;
        Ok(())
    };
    tokio::try_join!(restore, outage)?;

    // The other survivors join with their copies. One of them crashes midway and resumes.
    let others: Vec<&str> = left.iter().skip(1).map(String::as_str).collect();
    cluster.start(&others).await;
    let unlucky = *others.get(cluster.rng.index(others.len())).context("no other node is left")?;
    sleep(Duration::from_millis(cluster.rng.below(3_000))).await;
    cluster.crash(&[unlucky]).await;
    cluster.start(&[unlucky]).await;
    let copies = || cluster.machines().iter().map(|m| m.disk.copies().len()).sum::<usize>();
    let before = copies();
    let found = until_found(&cluster, &first, left.len()).await?;
    ensure!(found.phase == Phase::Adopting && found.missing == 0, "{found:?}");
    ensure!(copies() == before, "a copy was deleted during the recovery");
    for node in &found.nodes {
        let said = node.said.as_ref().context("a node did not report its adoption")?;
        let bad = u64::from(node.node == rotten);
        ensure!(said.left == bad, "{} skipped an intact copy or adopted a corrupt one: {said:?}", node.node);
    }

    // Every acknowledged version loads unchanged, and new epochs are higher than all earlier ones.
    for (number, name) in names.iter().enumerate() {
        let was = state.by_name(name).context("the name is missing from the old state")?.epoch;
        let detail = cluster.show(&first, name.as_str()).await?;
        ensure!(detail.summary.owner.is_none() && detail.summary.epoch > was, "{name}: {:?}", detail.summary);
        let node = executor(&cluster, &left, number)?;
        let (loaded, _) = cluster.load(&node, name.as_str(), true).await?;
        ensure!(loaded.epoch > Epoch(1 << 32), "{name} is owned in epoch {}", loaded.epoch);
    }
    let node = executor(&cluster, &left, 0)?;
    let request = SaveRequest { replicas: 1, ..cluster.save_request("job/after")? };
    cluster.save_with(&node, &request, &cluster.rng.bytes(5_000)).await??;

    // End the recovery. The wiped machines join, and every version is re-replicated.
    cluster.client(&first)?.resume().await?;
    let lost: Vec<&str> = lost.iter().map(String::as_str).collect();
    cluster.start(&lost).await;
    cluster.ready().await?;
    let whole = || {
        let state = cluster.machine(&first).ok()?.view()?.state;
        let lacks =
            |segment: &Segment| segment.versions.values().any(|record| state.missing_copies(segment, record) > 0);
        (!state.segments.values().any(|segment| lacks(segment))).then_some(())
    };
    cluster.until("full replication", whole).await
}

/// Corrupts one copy on the machines in `left`, of a version that has a second copy there. Returns the copy's node.
fn rot_one(cluster: &Cluster, state: &State, left: &[String]) -> anyhow::Result<NodeName> {
    let records = state.segments.values().flat_map(|segment| segment.versions.values());
    let machine = |node: NodeId| {
        let name = state.members.get(&node)?.profile.name.to_string();
        left.contains(&name).then_some(name)
    };
    for record in records {
        let here: Vec<_> = record.copies.iter().filter_map(|copy| Some((copy.id, machine(copy.node)?))).collect();
        if let [(copy, name), _, ..] = here.as_slice() {
            let machine = cluster.machine(name)?;
            machine.disk.rot(*copy, Part::Bytes, 0)?;
            return machine.node_name();
        }
    }
    bail!("no version has two copies on {left:?}")
}

/// Returns one of the executors among `machines`.
fn executor(cluster: &Cluster, machines: &[String], number: usize) -> anyhow::Result<String> {
    let runs = |machine: &&Rc<Machine>| machine.role == Role::Executor && machines.contains(&machine.name);
    let executors: Vec<_> = cluster.machines().iter().filter(runs).collect();
    Ok(executors.get(number % executors.len().max(1)).context("no executor is left")?.name.clone())
}

/// Waits until `members` nodes have examined all the copies that they brought from the former cluster.
async fn until_found(cluster: &Cluster, at: &str, members: usize) -> anyhow::Result<Recovery> {
    let deadline = Instant::now() + FOUND_MAX;
    loop {
        let status = cluster.client(at)?.recovery().await?.context("the cluster reports no recovery")?;
        let done = |node: &Adoption| node.said.as_ref().is_some_and(|said| said.waiting == 0);
        if status.nodes.len() == members && status.nodes.iter().all(done) && status.missing == 0 {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "not all copies were found: {status:?}");
        sleep(POLL_INTERVAL).await;
    }
}
