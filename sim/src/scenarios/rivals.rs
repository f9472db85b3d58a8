//! A cluster and two single machines take one history from each other, on a faulty store (R26).
//!
//! Each save appends a random mark to its own cluster's state. Every version in the store must therefore begin with the one
//! before it, and the newest must begin with every acknowledged one.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_client_protocol::api::history::TakeOptions;
use cairn_node_history::{Choice, History, Restore};
use cairn_store::segment::{Ack, Kind};
use tokio::time::{sleep, timeout};

use super::histories::{NAME, open_history};
use super::tier::until_reached;
use crate::cluster::Cluster;
use crate::objects::Fault;

const ROUNDS: usize = 8;
/// Number of saves of each rival in a round.
const SAVES: usize = 3;
/// Size of the first state, in bytes. The later ones travel as patches.
const FIRST_BYTES: usize = 4000;
const TAKES_MAX: usize = 30;
/// Time for which a node retries a request.
const WAIT: Duration = Duration::from_secs(2);
/// The faults under which a machine can still take a history.
const MILD_FAULTS: [Fault; 4] =
    [Fault::Slow(Duration::from_millis(50)), Fault::Flaky(41), Fault::Lost, Fault::Broken];

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    cluster.objects.set_compares(true);
    let history = open_history(&cluster)?;
    let mut others = Vec::new();
    for rival in cluster.rivals.iter() {
        rival.ready().await?;
        others.push(Site::of(rival).await?);
    }
    let mut owner = Site::of(&cluster).await?;
    owner.take().await?;
    owner.save(Ack::Global).await?;
    for _ in 0..ROUNDS {
        let mut next = others.swap_remove(cluster.rng.index(others.len()));
        owner.fail().await?;
        next.disturb(cluster.rng.one_of(MILD_FAULTS));
        tokio::try_join!(biased; next.take(), owner.work())?;
        cluster.objects.clear_faults();
        owner.cluster.start(&owner.machines()).await;
        owner.cluster.ready().await?;
        until_reached(owner.cluster).await?;
        cluster.objects.fail(None, cluster.rng.one_of(MILD_FAULTS));
        tokio::try_join!(biased; next.work(), owner.work())?;
        cluster.objects.clear_faults();
        until_reached(next.cluster).await?;
        ensure!(next.save(Ack::Global).await?, "the new writer cannot save without a fault");
        let newest = read_lineage(&history).await?;
        for site in [&owner, &next] {
            ensure!(
                newest.starts_with(&site.acknowledged),
                "R26: the history lacks an acknowledged save of {}",
                site.node
            );
        }
        others.push(std::mem::replace(&mut owner, next));
    }
    Ok(())
}

/// A cluster with its program.
pub(super) struct Site<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) node: &'a str,
    pub(super) state: Vec<u8>,
    /// The last state that was saved with [`Ack::Global`].
    acknowledged: Vec<u8>,
}

impl<'a> Site<'a> {
    pub(super) async fn of(cluster: &'a Cluster) -> anyhow::Result<Self> {
        until_reached(cluster).await?;
        let node = &cluster.machines().first().context("the cluster has no machine")?.name;
        Ok(Self { cluster, node, state: cluster.rng.bytes(FIRST_BYTES), acknowledged: Vec::new() })
    }

    fn machines(&self) -> Vec<&str> {
        self.cluster.machines().iter().map(|machine| machine.name.as_str()).collect()
    }

    pub(super) fn disturb(&self, fault: Fault) {
        self.machines().into_iter().for_each(|machine| self.cluster.objects.fail(Some(machine), fault));
    }

    /// Lets a successor in. The cluster of several nodes may also run on, because its head is taken by force.
    async fn fail(&mut self) -> anyhow::Result<()> {
        let cluster = self.cluster;
        match cluster.rng.below(4) {
            0 => {
                // The power fails at any step of a save or its upload.
                let _ = timeout(Duration::from_millis(cluster.rng.below(300)), self.save(Ack::Global)).await;
                cluster.crash(&self.machines()).await;
            }
            1 if self.machines().len() == 1 => {
                cluster.client(self.node)?.release_history(&NAME.parse()?, false, None).await?
            }
            1 | 2 if self.machines().len() > 1 => {}
            _ => self.disturb(cluster.rng.one_of([Fault::Down, Fault::Denied, Fault::Gone, Fault::Silent])),
        }
        Ok(())
    }

    /// Takes the history, and continues from the state that its own cluster then has.
    pub(super) async fn take(&mut self) -> anyhow::Result<()> {
        let name = NAME.parse()?;
        let options = TakeOptions { create: Some(Kind::File), replace: true, force: true, ..TakeOptions::default() };
        self.cluster.forget(&name, None);
        for _ in 0..TAKES_MAX {
            match self.cluster.client(self.node)?.take_history(&name, options, None, drop).await {
                Ok(taken) => {
                    if taken.is_some_and(|taken| taken.stored.is_some()) {
                        self.state = self.cluster.load(self.node, NAME, true).await?.1;
                    }
                    return Ok(());
                }
                Err(error) => tracing::info!(%error, "not taken yet"),
            }
            sleep(WAIT).await;
        }
        bail!("{} has not taken the history in {TAKES_MAX} attempts", self.node)
    }

    async fn work(&mut self) -> anyhow::Result<()> {
        for _ in 0..SAVES {
            if self.cluster.machine(self.node)?.is_on() {
                self.save(self.cluster.rng.one_of([Ack::All, Ack::Global])).await?;
                sleep(Duration::from_millis(self.cluster.rng.below(600))).await;
            }
        }
        Ok(())
    }

    /// Returns whether the save was acknowledged.
    pub(super) async fn save(&mut self, ack: Ack) -> anyhow::Result<bool> {
        self.state.extend(self.cluster.rng.bytes(8));
        let replicas = u8::try_from(self.machines().len() - 1)?;
        let request = SaveRequest { ack, replicas, wait: WAIT, ..self.cluster.save_request(NAME)? };
        let is_saved = self.cluster.save_with(self.node, &request, &self.state).await?.is_ok();
        if is_saved && ack == Ack::Global {
            self.acknowledged.clone_from(&self.state);
        }
        Ok(is_saved)
    }
}

/// Checks that each version continues the one before it, and returns the newest.
pub(super) async fn read_lineage(history: &History) -> anyhow::Result<Vec<u8>> {
    let mut before = Vec::new();
    for (version, _) in history.versions().await? {
        let mut restore = Restore::open(history, Choice::Number(version)).await?;
        let mut bytes = Vec::new();
        while let Some(block) = restore.next_block().await? {
            bytes.extend(block);
        }
        ensure!(bytes.starts_with(&before), "R26: version {version} does not continue the one before it");
        before = bytes;
    }
    Ok(before)
}
