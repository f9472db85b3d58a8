//! A name changes its owner under each fault of the store. Its history gets every acknowledged version and no wrong
//! byte.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::{Error, SaveRequest, Saved};
use cairn_node::support::limits::Limits;
use cairn_node_history::{Choice, History, Restore};
use cairn_store::archive::history::Layout;
use cairn_store::digest::Digest;
use cairn_store::segment::{Ack, Version};
use tokio::time::sleep;

use super::tier::{newest, until_reached};
use crate::cluster::Cluster;
use crate::objects::Fault;
use crate::world::{Spec, Tiered};

pub(super) const NAME: &str = "app/db";
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const STATE_BYTES: usize = 20_000;
/// Number of saves under each fault.
const SAVES: usize = 4;

pub(super) fn spec() -> Spec {
    let spec = Spec { step: Duration::from_millis(5), tiered: Tiered::Everybody, ..Spec::default() };
    Spec { limits: Limits { layout: Layout::History, ..spec.limits }, ..spec }
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    // A store that accepts a garbled head leaves the history unreadable.
    cluster.objects.set_compares(true);
    until_reached(&cluster).await?;
    let history = open_history(&cluster)?;
    let mut program = Program { cluster: &cluster, bytes: cluster.rng.bytes(STATE_BYTES), saved: BTreeMap::new() };
    program.save(Ack::Global).await??;
    for fault in Fault::ALL {
        cluster.objects.fail(cluster.rng.one_of([None, Some(cluster.rng.one_of(NODES))]), fault);
        for _ in 0..SAVES {
            program.save(Ack::All).await??;
            sleep(Duration::from_millis(cluster.rng.below(800))).await;
        }
        cluster.objects.clear_faults();
        until_uploaded(&cluster).await?;
        let acknowledged = program.save(Ack::Global).await??.version;
        let confirmed = history.head().await?.context("the history has no head")?.head.confirmed();
        ensure!(
            confirmed == acknowledged,
            "after {fault:?}, version {acknowledged} was acknowledged, but {confirmed} confirmed"
        );
    }
    let versions = history.versions().await?;
    for (version, _) in &versions {
        let mut restore = Restore::open(&history, Choice::Number(*version)).await?;
        while restore.next_block().await?.is_some() {}
        ensure!(program.saved.get(version) == Some(&restore.manifest().digest), "version {version} has other bytes");
    }
    Ok(())
}

struct Program<'a> {
    cluster: &'a Cluster,
    bytes: Vec<u8>,
    saved: BTreeMap<Version, Digest>,
}

impl Program<'_> {
    /// Moves to any node, changes a few bytes, and saves.
    async fn save(&mut self, ack: Ack) -> anyhow::Result<Result<Saved, Error>> {
        let cluster = self.cluster;
        let node = cluster.rng.one_of(NODES);
        if !self.saved.is_empty() {
            cluster.load(node, NAME, true).await?;
        }
        let at = cluster.rng.index(STATE_BYTES - 8);
        self.bytes.splice(at..at + 8, cluster.rng.bytes(8));
        let saved = cluster.save_with(node, &SaveRequest { ack, ..cluster.save_request(NAME)? }, &self.bytes).await?;
        self.saved.extend(saved.iter().map(|saved| (saved.version, saved.digest)));
        Ok(saved)
    }
}

async fn until_uploaded(cluster: &Cluster) -> anyhow::Result<()> {
    let is_uploaded = || {
        newest(cluster)
            .ok()
            .filter(|state| state.segments.values().all(|it| state.newest_in_history(it.id) == it.head))
    };
    cluster.until("the upload of the newest version", is_uploaded).await?;
    until_reached(cluster).await
}

pub(super) fn open_history(cluster: &Cluster) -> anyhow::Result<History> {
    Ok(cluster.objects.history(&NAME.parse()?, &cluster.rng))
}
