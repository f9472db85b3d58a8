//! A load with a claim is retried after its node has restarted and another node has taken over. It does not claim a
//! second time, even though the version that it looked up is deleted during the fetch.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::{Code, LoadRequest, Outcome, SaveRequest};
use tokio::time::sleep;

use crate::cluster::Cluster;

/// Time after which the load has looked up the version and is waiting for its bytes.
const UNDERWAY: Duration = Duration::from_millis(200);
/// Time after which an unreferenced copy has been deleted.
const COLLECTED: Duration = Duration::from_secs(5);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let others = cluster.executors_without(&[&leader]);
    let [owner, successor, ..] = others.as_slice() else { bail!("too few nodes") };
    // The owner has the only copy, and only the newest version is kept.
    let draft = SaveRequest { replicas: 0, keep: 1, ..cluster.save_request("job/state")? };
    let save = async |bytes: &[u8]| {
        let request = SaveRequest { request: cluster.new_request(), ..draft.clone() };
        cluster.save_with(owner, &request, bytes).await?.context("a save of the owner")
    };
    save(&cluster.rng.bytes(10_000)).await?;
    let request = LoadRequest { claim: true, ..cluster.load_request("job/state")? };
    let (first, _) = cluster.load_with(successor, &request).await??;
    let (second, _) = cluster.load(owner, "job/state", true).await?;
    ensure!(first.claimed && second.epoch > first.epoch, "{first:?}, {second:?}");
    save(&cluster.rng.bytes(10_000)).await?;

    cluster.crash(&[successor]).await;
    cluster.start(&[successor]).await;
    cluster.ready().await?;
    cluster.hold(owner, successor).await;
    let newer = async {
        sleep(UNDERWAY).await;
        let saved = save(&cluster.rng.bytes(10_000)).await;
        sleep(COLLECTED).await;
        cluster.heal().await;
        saved
    };
    let (again, saved) = tokio::join!(cluster.load_with(successor, &request), newer);
    let saved = saved?;
    let error = again?.err().context("the retried load claimed the name again")?;
    ensure!(error.code == Code::Conflict && error.outcome == Outcome::Unknown, "{error:?}");
    let now = cluster.show(&leader, "job/state").await?;
    ensure!(now.summary.epoch == saved.epoch, "{now:?}");
    Ok(())
}
