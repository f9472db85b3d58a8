//! One of three nodes has a full or a slow disk, as a follower or as the leader. Saves take no longer than if it had lost
//! power, and only the first of them waits.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::file::Save;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::world::Spec;

/// Factor by which the operations of a slow disk take longer.
const SLOWNESS: u32 = 20_000;
/// Number of saves during each fault.
const SAVES: usize = 6;
/// Time for all of them together.
const SAVES_TIME_MAX: Duration = Duration::from_secs(15);

/// The time-out of each save, which is that of an agent.
const TIMEOUT: Duration = cairn_client_agent::driver::REQUEST_MAX;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Full,
    /// The node still answers the leader promptly.
    SlowCopies,
    SlowCopiesAndLog,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    for fault in [Fault::Full, Fault::SlowCopies, Fault::SlowCopiesAndLog] {
        for is_leader in [false, true] {
            save_during(&cluster, fault, is_leader)
                .await
                .with_context(|| format!("{fault:?}, leader: {is_leader}"))?;
        }
    }
    Ok(())
}

/// Plays one fault in a cluster whose `limits.down_after` exceeds the time-out of the saves.
pub(super) async fn play_unnoticed(cluster: Cluster) -> anyhow::Result<()> {
    save_during(&cluster, Fault::SlowCopies, false).await
}

/// Returns that cluster.
pub(super) fn unnoticed_spec() -> Spec {
    let mut spec = Spec { step: Duration::from_millis(5), ..Spec::default() };
    spec.limits.down_after = 2 * TIMEOUT;
    spec
}

async fn save_during(cluster: &Cluster, fault: Fault, is_leader: bool) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let [owner, follower] = &cluster.executors_without(&[&leader])[..] else { anyhow::bail!("expected three nodes") };
    let sick = cluster.machine(if is_leader { &leader } else { follower })?;
    match fault {
        Fault::Full => sick.disk.set_capacity(0),
        Fault::SlowCopies => sick.disk.slow(SLOWNESS),
        Fault::SlowCopiesAndLog => sick.slow_disk(SLOWNESS),
    }
    let begun = Instant::now();
    for _ in 0..SAVES {
        let bytes = cluster.rng.bytes(1 + cluster.rng.index(50_000));
        let mut save = Save::from(cluster.save_request(&format!("job/{owner}"))?);
        save.save.wait = TIMEOUT;
        // A strict save of one replica has a spare node, and a default save has none.
        save.details.may_degrade = cluster.rng.below(2) == 0;
        save.save.replicas = if save.details.may_degrade { 2 } else { 1 };
        let saved = cluster.send_save(owner, &save, &bytes, &bytes).await??;
        ensure!(!saved.replicas.is_empty(), "version {} has no replica", saved.version);
    }
    ensure!(begun.elapsed() <= SAVES_TIME_MAX, "{SAVES} saves took {:?}", begun.elapsed());

    // The restarts end the slow operations, and make the owner forget the stall.
    let restarted = [sick.name.as_str(), owner];
    cluster.crash(&restarted).await;
    sick.slow_disk(1);
    sick.disk.set_capacity(Spec::default().disk_bytes);
    cluster.start(&restarted).await;
    cluster.ready().await
}
