//! Helpers that save some segments and check their replication.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_store::name::Name;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// Time limit for a repair, including the delay before a node counts as lost.
const REPAIR_MAX: Duration = Duration::from_secs(90);
/// Number of segments: more than can be repaired concurrently.
const SEGMENTS: usize = 12;
/// Target number of copies per version.
pub(super) const WANTED: usize = 3;

/// Saves some segments on all executors in turn.
pub(super) async fn save_some(cluster: &Cluster) -> anyhow::Result<Vec<Name>> {
    let nodes = cluster.executors_without(&[]);
    let mut names: Vec<Name> = Vec::new();
    for number in 0..SEGMENTS {
        let name = format!("job/{number}");
        let saver = nodes.get(number % nodes.len()).context("no node")?;
        let bytes = cluster.rng.bytes(1 + cluster.rng.index(200_000));
        cluster.save(saver, &name, &bytes).await?;
        names.push(name.parse()?);
    }
    Ok(names)
}

/// Waits until every version has exactly [`WANTED`] copies on running nodes, and none on the lost or drained nodes in
/// `without`.
pub(super) async fn until_replicated_without(
    cluster: &Cluster,
    names: &[Name],
    without: &[&String],
) -> anyhow::Result<()> {
    let deadline = Instant::now() + REPAIR_MAX;
    loop {
        let leader = cluster.leader().await?;
        // A new leader may not have applied all entries yet.
        let lists = holders(cluster, &leader, names);
        // Copies on lost nodes stay listed until the nodes return or are removed.
        let down = |node: &String| cluster.machine(node).is_ok_and(|machine| !machine.is_on());
        let living = |list: &BTreeSet<String>| list.iter().filter(|node| !down(node)).count();
        let avoided = |list: &BTreeSet<String>| without.iter().all(|node| down(node) || !list.contains(*node));
        let whole = |list: &BTreeSet<String>| living(list) == WANTED && avoided(list);
        if lists.as_ref().is_ok_and(|lists| lists.iter().all(whole)) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "G: not repaired: {lists:?} without {without:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the holders of the newest version of each name, according to `node`.
pub(super) fn holders(cluster: &Cluster, node: &str, names: &[Name]) -> anyhow::Result<Vec<BTreeSet<String>>> {
    let state = cluster.machine(node)?.view().context("the node is not running")?.state;
    let of = |name: &Name| {
        let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?;
        let record = segment.versions.get(&segment.head).with_context(|| format!("{name} has no version"))?;
        let name_of = |id| state.members.get(&id).map(|member| member.profile.name.to_string());
        Ok(record.durable().filter_map(|copy| name_of(copy.node)).collect())
    };
    names.iter().map(of).collect()
}
