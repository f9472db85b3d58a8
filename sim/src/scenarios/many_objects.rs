//! A node whose scans are slow works off a backlog of uploads without resting, and sweeps several objects at a time.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::tier::{newest, parts_of, stem_of, unpublished, until_published, until_reached};
use crate::cluster::Cluster;
use crate::objects::Fault;

/// The only node.
const NODE: &str = "n1";
/// Number of names in the backlog.
const NAMES: usize = 64;
/// The factor by which scans and other blocking work are slowed.
const SLOWNESS: u32 = 50;
/// Interval between two checks of whether the node uploads, and their maximum number.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const CHECKS_MAX: usize = 5000;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    until_reached(&cluster).await?;
    cluster.objects.fail(None, Fault::Silent);
    let mut saves = Vec::new();
    for number in 0..NAMES {
        let mut request = cluster.save_request(&format!("name/{number}"))?;
        request.replicas = 0;
        saves.push(cluster.save_with(NODE, &request, b"state").await??);
    }
    check_uploads(&cluster).await?;

    let state = until_published(&cluster).await?;
    let mut stems = Vec::new();
    cluster.objects.fail(None, Fault::Slow(Duration::from_millis(200)));
    for saved in saves {
        stems.push(stem_of(&state, &saved.name, saved.version)?);
        cluster.client(NODE)?.remove(cluster.new_request(), &saved.name, None).await?;
        cluster.forget(&saved.name, None);
    }
    let half_deleted = || stems.iter().filter(|stem| matches!(parts_of(&cluster, stem), 1 | 2)).count();
    cluster.until("two objects to be deleted concurrently", || (half_deleted() > 1).then_some(())).await?;
    cluster.objects.clear_faults();
    Ok(())
}

/// Lets the uploads proceed, and checks that one is running for most of the time until all are done.
async fn check_uploads(cluster: &Cluster) -> anyhow::Result<()> {
    let machine = cluster.machine(NODE)?;
    let permits = machine.send(|core| async move { core.global.background_uploads.clone() }).await;
    let permits = permits.context("the node is not running")?;
    machine.slow_disk(SLOWNESS);
    cluster.objects.clear_faults();
    let mut checks = 0;
    let mut idle = 0;
    while checks < CHECKS_MAX && !unpublished(cluster, &newest(cluster)?).is_empty() {
        checks += 1;
        idle += usize::from(permits.available_permits() == cluster.spec.limits.archive_transfers);
        sleep(CHECK_INTERVAL).await;
    }
    machine.slow_disk(1);
    tracing::info!(idle, checks, "the backlog is done");
    ensure!(idle * 2 < checks, "no upload was running at {idle} of {checks} checks, despite a backlog");
    Ok(())
}
