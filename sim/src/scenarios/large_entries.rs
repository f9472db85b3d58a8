//! A few large entries make every node purge its log, long before their number would.

use anyhow::ensure;
use cairn_client_protocol::api::SaveRequest;
use cairn_node::node::RaftTimes;
use tokio::time::{Duration, sleep};

use crate::cluster::Cluster;
use crate::world::Spec;

/// Number of saves. The labels of each exceed a span of the log.
const SAVES: usize = 5;

pub(super) fn spec() -> Spec {
    let raft = RaftTimes { log_span_bytes: 4 << 10, ..RaftTimes::default() };
    Spec { raft, step: Duration::from_millis(5), ..Spec::default() }
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let before = cluster.moment().revision;
    for number in 0..SAVES {
        let labels = (0..24).map(|key| (format!("key{key}"), "x".repeat(200))).collect();
        let request = SaveRequest { labels, ..cluster.save_request(&format!("job/{number}"))? };
        cluster.save_with("n1", &request, b"state").await??;
        sleep(2 * cluster.spec.limits.work).await;
    }
    for machine in cluster.machines() {
        let purged = machine.send(move |core| async move {
            let wait = core.cluster.raft.wait(Some(core.limits.idle));
            wait.metrics(|now| now.purged.is_some_and(|last| last.index > before), "a purged log").await.is_ok()
        });
        ensure!(purged.await == Some(true), "{} has not purged its log", machine.name);
    }
    // The nodes restart from their snapshots.
    cluster.crash(&["n1", "n2", "n3"]).await;
    Ok(())
}
