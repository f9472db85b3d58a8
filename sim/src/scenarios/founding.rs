//! A client asks the first node while that node creates the cluster. The first reply already lists the node.

use std::time::Duration;

use anyhow::ensure;

use crate::cluster::Cluster;

/// Time-out of one attempt. It is short, so that an attempt falls between any two steps of the creation.
const ATTEMPT: Duration = Duration::from_millis(50);
const ATTEMPTS_MAX: usize = 10_000;
/// Factor by which the disk is slower, so that each step takes longer than an attempt.
const SLOWNESS: u32 = 50;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    cluster.machine("n1")?.slow_disk(SLOWNESS);
    let client = cluster.client_for("n1", ATTEMPT)?;
    let mut listed = client.nodes().await;
    for _ in 0..ATTEMPTS_MAX {
        if listed.is_ok() {
            break;
        }
        listed = client.nodes().await;
    }
    let listed = listed?;
    ensure!(listed.iter().any(|node| node.name.as_str() == "n1"), "n1 lists only {listed:?}");
    cluster.settle().await
}
