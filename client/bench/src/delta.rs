//! `cairn bench delta`: the cost of saving and loading a large file of which only some blocks have changed.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use cairn_client_protocol::api::Saved;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_terminal::report::Report;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::name::Name;
use cairn_store::node::Role;
use uuid::Uuid;

use super::args::DeltaArgs;
use super::cpu;
use super::lab::rsync::Rsync;
use super::machine::MachineInfo;
use super::results::{Sheet, number};
use super::scratch::Ground;
use super::site::TestCluster;
use super::stats::{Spread, millis};
use super::status_line::Stage;

/// The result of one save or load.
struct Measurement {
    ms: f64,
    /// Bytes that the owner sent, or that the loading node received from other nodes.
    bytes: u64,
    /// CPU time of the nodes. `None` if their processes are unknown.
    cpu_seconds: Option<f64>,
}

/// The results of all runs.
#[derive(Default)]
struct Results {
    full: Vec<Measurement>,
    delta: Vec<Measurement>,
    /// Empty if only storage nodes hold replicas.
    load: Vec<Measurement>,
    rsync_ms: Vec<f64>,
}

/// The test file and the cluster that receives it.
struct Workload<'a> {
    site: &'a TestCluster,
    ground: &'a Ground,
    file: PathBuf,
    size: u64,
    /// Indices of the blocks that differ between two versions.
    changed: Vec<u64>,
    /// Save without `--move`.
    is_copied: bool,
}

pub(super) async fn run(
    args: &DeltaArgs,
    site: &TestCluster,
    ground: &Ground,
    rsync: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let machine = MachineInfo::sample(ground.dir());
    let replicas = args.save.replicas;
    let size = args.save.transfer.size;
    let runs = args.save.transfer.runs.runs;
    stage.say("creating the test file");
    let file = ground.random("source", size).await?;
    let changed = spread_evenly(size.div_ceil(BLOCK_BYTES as u64), args.changed);
    let workload = Workload { site, ground, file, size, changed, is_copied: args.copy };
    let rsync = match rsync {
        Some(program) => Some(Rsync::start(program, ground, replicas).await?),
        None => None,
    };
    // Connect first, so that the connection set-up is not measured.
    site.client.hello().await?;
    let mut results = Results::default();
    for turn in 0..runs {
        let name = site.name(&format!("delta/{turn}"))?;
        let left = site.copies().len();
        stage.run(turn, runs, "cairn, full save");
        results.full.push(workload.save(&name, replicas).await?.0);
        stage.run(turn, runs, "cairn, delta save");
        workload.change().await?;
        let (delta, saved) = workload.save(&name, replicas).await?;
        results.delta.push(delta);
        stage.run(turn, runs, "cairn, delta load");
        results.load.extend(workload.load_next(&saved).await?);
        site.remove(&name, left).await?;
        if let Some(rsync) = &rsync {
            stage.run(turn, runs, "rsync");
            results.rsync_ms.push(workload.update_with(rsync).await?);
        }
    }
    let facts = vec![
        ("rate_bytes_per_second", args.link_rate().into()),
        ("size_bytes", size.into()),
        ("copies", replicas.into()),
        ("changed_percent", args.changed.into()),
        ("changed_blocks", workload.changed.len().into()),
    ];
    Ok(results.add_to(Sheet::new("delta", machine, facts).runs(runs)))
}

/// Returns the indices of `percent` percent of `blocks` blocks, rounded up, at equal distances.
fn spread_evenly(blocks: u64, percent: u8) -> Vec<u64> {
    let count = (blocks * u64::from(percent)).div_ceil(100);
    (0..count).map(|nth| (2 * nth + 1) * blocks / (2 * count)).collect()
}

impl Workload<'_> {
    /// Overwrites the changing blocks of the file with new pseudo-random bytes.
    async fn change(&self) -> Result<(), Report> {
        let (path, size, changed) = (self.file.clone(), self.size, self.changed.clone());
        let written = self.ground.blocking(move |stop| {
            let file = File::options().write(true).open(path)?;
            let mut bytes = blake3::Hasher::new().update(Uuid::now_v7().as_bytes()).finalize_xof();
            for index in changed {
                stop.check()?;
                let offset = index * BLOCK_BYTES as u64;
                let mut block = vec![0; BLOCK_BYTES.min(usize::try_from(size - offset).unwrap_or(usize::MAX))];
                bytes.fill(&mut block);
                file.write_all_at(&block, offset)?;
            }
            file.sync_all()
        });
        written.await
    }

    /// Measures a save of the file as the next version of `name`.
    async fn save(&self, name: &Name, replicas: u8) -> Result<(Measurement, Saved), Report> {
        let path = if self.is_copied { self.file.clone() } else { self.ground.copy(&self.file, "to-save").await? };
        let source = Source::File { path, take: !self.is_copied };
        let options = SaveOptions { replicas, ..SaveOptions::new(name.clone(), source) };
        let (saved, transfer) =
            self.measure(async { Ok(self.site.client.save_version(options).await?.saved) }).await?;
        Ok((Measurement { bytes: saved.bytes_sent, ..transfer }, saved))
    }

    /// Saves a changed version without replicas, and measures its load on a node that holds the `previous` one.
    /// Returns `None` if no executor has a replica of it.
    async fn load_next(&self, previous: &Saved) -> Result<Option<Measurement>, Report> {
        let members = self.site.client.nodes().await?;
        let mut executors = members.iter().filter(|node| node.role == Role::Executor);
        let holder = executors.find(|node| previous.replicas.iter().any(|replica| replica.node == node.name));
        let Some(holder) = holder else { return Ok(None) };
        self.change().await?;
        self.save(&previous.name, 0).await?;
        let client = self.site.client_of(&holder.endpoint);
        client.hello().await?;
        let load = async { Ok(client.load(LoadOptions::new(previous.name.clone())).await?) };
        let (loaded, transfer) = self.measure(load).await?;
        let remote = loaded.sources.iter().filter(|source| source.node.as_ref() != Some(&loaded.node));
        Ok(Some(Measurement { bytes: remote.map(|source| source.bytes).sum(), ..transfer }))
    }

    /// Times `work` once earlier writes have reached the disk. The caller fills in the bytes.
    async fn measure<T>(&self, work: impl Future<Output = Result<T, Report>>) -> Result<(T, Measurement), Report> {
        self.ground.settle().await?;
        let begun = Instant::now();
        let (result, cpu) = cpu::during(self.site.pids(), work).await;
        let ms = millis(begun.elapsed());
        Ok((result?, Measurement { ms, bytes: 0, cpu_seconds: cpu.map(|cpu| cpu.as_secs_f64()) }))
    }

    /// Gives rsync's receivers the file and changes it. Returns the time of the update in milliseconds.
    async fn update_with(&self, rsync: &Rsync) -> Result<f64, Report> {
        rsync.seed(self.ground, &self.file).await?;
        self.change().await?;
        self.ground.settle().await?;
        let begun = Instant::now();
        rsync.push(&self.file).await?;
        let ms = millis(begun.elapsed());
        rsync.clear(&self.file)?;
        Ok(ms)
    }
}

impl Results {
    fn add_to(self, sheet: Sheet) -> Sheet {
        let ms = |transfers: &[Measurement]| Spread::of(transfers.iter().map(|transfer| transfer.ms));
        let bytes = |transfers: &[Measurement]| transfers.iter().map(|transfer| transfer.bytes).max();
        let cpu = |transfers: &[Measurement]| Spread::of_all(transfers.iter().map(|transfer| transfer.cpu_seconds));
        let bytes_ratio = bytes(&self.delta).zip(bytes(&self.full)).map(|(delta, full)| delta as f64 / full as f64);
        let rsync_ms = Spread::of(self.rsync_ms);
        sheet
            .spread("full_ms", ms(&self.full))
            .spread("delta_ms", ms(&self.delta))
            .ratio("time_ratio", ms(&self.delta), ms(&self.full))
            .one("full_bytes_sent", bytes(&self.full))
            .one("bytes_sent", bytes(&self.delta))
            .one("bytes_ratio", number(bytes_ratio))
            .spread("full_node_cpu_seconds", cpu(&self.full))
            .spread("node_cpu_seconds", cpu(&self.delta))
            .spread("rsync_ms", rsync_ms)
            .ratio("rsync_ratio", ms(&self.delta), rsync_ms)
            .spread("load_ms", ms(&self.load))
            .one("load_bytes_received", bytes(&self.load))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_blocks_are_rounded_up_and_spread_evenly() {
        assert_eq!(spread_evenly(400, 1), [50, 150, 250, 350]);
        assert_eq!(spread_evenly(1, 1), [0]);
        assert_eq!(spread_evenly(3, 100), [0, 1, 2]);
        assert!(spread_evenly(3, 0).is_empty());
    }
}
