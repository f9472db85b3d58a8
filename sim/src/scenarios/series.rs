//! A small state is patched without a rest, as by an agent that has no commit log. Only the patches travel, a silent
//! holder hardly delays them, and no power cut loses an acknowledged version.

use std::time::Duration;

use anyhow::ensure;
use cairn_client_protocol::api::file::{Inline, Save};
use cairn_client_protocol::api::{Code, Error, Saved};
use cairn_store::patch::PAGE_BYTES;
use cairn_store::segment::Ack;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::disk::Failure;
use crate::patches::{file_of, random_patch};

const NAME: &str = "job/state";
const OWNER: &str = "n1";
const NODES: [&str; 3] = [OWNER, "n2", "n3"];
/// Size of the first version, in bytes.
const SIZE: usize = 60_000;
/// Number of saves in one phase.
const SAVES: usize = 12;
/// Latest disk operation of those at which the power fails.
const OPERATIONS_MAX: u64 = 20;
/// Maximum number of saves until a holder has caught up.
const CATCH_UP_SAVES_MAX: usize = 200;
/// Time in which an idle node compacts its stacks, in milliseconds.
const UPKEEP_MS: u64 = 5_000;

/// The application.
struct Writer<'a> {
    cluster: &'a Cluster,
    bytes: Vec<u8>,
    newest: Saved,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let bytes = cluster.rng.bytes(SIZE);
    let newest = cluster.save(OWNER, NAME, &bytes).await?;
    let mut writer = Writer { cluster: &cluster, bytes, newest };
    writer.only_patches_travel().await?;
    writer.passes_a_silent_holder().await?;
    writer.continues_without("n2").await?;
    for rest in [0, cluster.rng.below(UPKEEP_MS)] {
        writer.save_many().await?;
        sleep(Duration::from_millis(rest)).await;
        writer.survives_a_power_cut().await?;
    }
    writer.is_fenced().await
}

impl Writer<'_> {
    async fn save(&mut self) -> anyhow::Result<Result<(), Error>> {
        let mut bytes = self.bytes.clone();
        let patch = random_patch(&self.cluster.rng, &mut bytes);
        let mut save = Save::from(self.cluster.save_request(NAME)?);
        save.inline = Inline::new(file_of(&patch, &bytes)?.into());
        save.save.epoch = Some(self.newest.epoch);
        save.save.if_version = Some(self.newest.version);
        save.details.parent = Some(self.newest.digest);
        save.details.may_degrade = true;
        save.details.needs_replica = true;
        let saved = self.cluster.send_save(OWNER, &save, &[], &bytes).await?;
        Ok(saved.map(|saved| (self.newest, self.bytes) = (saved, bytes)))
    }

    async fn save_many(&mut self) -> anyhow::Result<()> {
        for _ in 0..SAVES {
            self.save().await??;
        }
        Ok(())
    }

    async fn only_patches_travel(&mut self) -> anyhow::Result<()> {
        self.save_many().await?;
        ensure!(self.newest.bytes_sent < PAGE_BYTES as u64, "the owner sent {} bytes", self.newest.bytes_sent);
        Ok(())
    }

    /// The saves continue before the leader has noticed the silence.
    async fn passes_a_silent_holder(&mut self) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let holder = if cluster.leader().await? == "n2" { "n3" } else { "n2" };
        cluster.hold(OWNER, holder).await;
        let begun = Instant::now();
        self.save_many().await?;
        ensure!(begun.elapsed() < cluster.spec.limits.down_after, "the saves took {:?}", begun.elapsed());
        cluster.heal().await;
        self.regains_its_holder().await
    }

    async fn regains_its_holder(&mut self) -> anyhow::Result<()> {
        ensure!(self.newest.ack == Ack::One && self.newest.replicas.len() == 1, "{:?}", self.newest);
        self.cluster.ready().await?;
        for _ in 0..CATCH_UP_SAVES_MAX {
            self.save().await??;
            if self.newest.ack == Ack::All {
                return Ok(());
            }
        }
        anyhow::bail!("the holder has not caught up after {CATCH_UP_SAVES_MAX} saves")
    }

    /// No save is refused when a holder loses power in the middle of one. After its return, it is a holder again.
    async fn continues_without(&mut self, holder: &str) -> anyhow::Result<()> {
        let cluster = self.cluster;
        cluster
            .machine(holder)?
            .disk
            .fail_after(u32::try_from(1 + cluster.rng.below(OPERATIONS_MAX))?, Failure::PowerOff);
        self.save_many().await?;
        cluster.crash(&[holder]).await;
        cluster.start(&[holder]).await;
        self.regains_its_holder().await
    }

    async fn survives_a_power_cut(&self) -> anyhow::Result<()> {
        self.cluster.crash(&NODES).await;
        self.cluster.start(&NODES).await;
        self.cluster.ready().await?;
        for node in NODES {
            let (loaded, bytes) = self.cluster.load_copied(node, NAME).await?;
            let is_local = loaded.sources.iter().all(|source| source.node.as_ref() == Some(&loaded.node));
            ensure!(bytes == self.bytes && is_local, "{node} has lost its copy: {loaded:?}");
        }
        Ok(())
    }

    /// The owner may not have applied the takeover when the next save arrives.
    async fn is_fenced(&mut self) -> anyhow::Result<()> {
        self.save().await??;
        self.cluster.load("n3", NAME, true).await?;
        let saved = self.save().await?;
        ensure!(saved.as_ref().is_err_and(|error| error.code == Code::Conflict), "{saved:?}");
        Ok(())
    }
}
