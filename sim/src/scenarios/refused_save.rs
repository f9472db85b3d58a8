//! A save is refused because a node is missing. It is retried after that node has returned and the owner has
//! restarted, and stays refused: the refusal reported that it had no effect (R6).

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::{Code, Outcome};

use crate::cluster::Cluster;

const NAME: &str = "job/state";

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let others = cluster.executors_without(&[&leader]);
    let [owner, missing] = others.as_slice() else { bail!("the scenario needs three executors") };
    let kept = cluster.rng.bytes(1_000);
    cluster.save(owner, NAME, &kept).await?;

    cluster.crash(&[missing]).await;
    let (request, bytes) = (cluster.save_request(NAME)?, cluster.rng.bytes(1_000));
    let refused = cluster.save_with(owner, &request, &bytes).await?.err().context("one replica was enough")?;
    ensure!(refused.code == Code::Durability && refused.outcome == Outcome::None, "{refused:?}");

    cluster.crash(&[owner]).await;
    cluster.start(&[owner, missing]).await;
    cluster.ready().await?;
    let again = cluster.save_with(owner, &request, &bytes).await?.err().context("R6: a refused save succeeded")?;
    ensure!(again.code == Code::Conflict && again.outcome == Outcome::None, "{again:?}");
    let (_, got) = cluster.load(&leader, NAME, false).await?;
    ensure!(got == kept, "the load returned the wrong bytes");
    Ok(())
}
