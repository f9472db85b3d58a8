//! A large state is saved more often than it can be uploaded. Its versions still reach global storage, and the uploads
//! take only a small part of the time.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::catch_up::{OWNER, SIZE, Writer, segment};
use crate::cluster::Cluster;

/// Time that one upload takes at least.
const UPLOAD_TIME: Duration = Duration::from_secs(3);
/// The rate for that, in bytes per second, of which each of a node's two uploads gets half.
pub(super) const RATE: u64 = 2 * SIZE / UPLOAD_TIME.as_secs();
/// Interval between saves.
const SAVE_EVERY: Duration = Duration::from_millis(700);
/// Maximum number of saves until two versions are archived.
const SAVES_MAX: usize = 120;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let mut writer = Writer::begin(&cluster).await?;
    let (id, mut archived, mut first) = (segment(&cluster)?.id, BTreeSet::new(), None);
    for _ in 0..SAVES_MAX {
        let head = writer.save().await?.version;
        let state = cluster.machine(OWNER)?.view().context("the owner is not running")?.state;
        for version in state.archive(id).iter().flat_map(|archive| archive.objects.keys()) {
            if !archived.insert(*version) {
                continue;
            }
            ensure!(version.0 + 2 <= head.0, "version {version} was uploaded before retention could remove it");
            let Some(first) = first.replace(Instant::now()) else { continue };
            ensure!(first.elapsed() >= UPLOAD_TIME * 9, "two uploads ended within {:?}", first.elapsed());
            return Ok(());
        }
        sleep(SAVE_EVERY).await;
    }
    anyhow::bail!("only the versions {archived:?} were archived during {SAVES_MAX} saves")
}
