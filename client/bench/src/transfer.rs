//! `cairn bench save`, `shaped` and `load`: Cairn, the machine's limit and rsync each transfer one large file in turn.

use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client_protocol::api::Saved;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

use super::args::{SaveArgs, ShapedArgs, TransferArgs};
use super::lab::rsync::Rsync;
use super::machine::MachineInfo;
use super::results::Sheet;
use super::scratch::{Ground, failed};
use super::site::TestCluster;
use super::stats::{Spread, millis};
use super::status_line::Stage;
use super::{cpu, limit};

/// Bytes per gigabyte, the unit of the CPU figures.
const GB: f64 = 1e9;

/// The result of one transfer.
struct Lap {
    took: Duration,
    /// CPU time of the processes involved, or `None` if they are not on this machine.
    cpu: Option<Duration>,
}

impl Lap {
    /// Times `work`, and measures the CPU time of this process and of `others`, if those are known. `settled`
    /// completes once all CPU time has been accounted for, and is not timed.
    async fn of(
        others: Option<&[u32]>,
        work: impl Future<Output = Result<(), Report>>,
        settled: impl Future<Output = ()>,
    ) -> Result<Self, Report> {
        let used = || others.and_then(cpu::used);
        let (before, begun) = (used(), Instant::now());
        work.await?;
        let took = begun.elapsed();
        settled.await;
        Ok(Self { took, cpu: used().zip(before).map(|(after, before)| after.saturating_sub(before)) })
    }
}

/// State shared by these benchmarks: the file, the programs that transfer it, and the results.
struct Course<'a> {
    site: &'a TestCluster,
    ground: &'a Ground,
    stage: &'a Stage,
    machine: MachineInfo,
    file: PathBuf,
    rsync: Option<Rsync>,
    cairn: Vec<Lap>,
    limit: Vec<Lap>,
    peer: Vec<Lap>,
}

/// Measures a save to `--replicas` other nodes.
pub(super) async fn save(
    SaveArgs { replicas, transfer: args }: &SaveArgs,
    site: &TestCluster,
    ground: &Ground,
    rsync: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let mut course = Course::new(args, site, ground, rsync, stage, *replicas).await?;
    for turn in 0..args.runs.runs {
        course.save(turn, args.runs.runs, *replicas).await?;
        course.others(turn, args.runs.runs, *replicas, false).await?;
    }
    course.sheet("save", args, *replicas)
}

/// Measures a save over rate-limited links, and also the time to send the file once from one node's host to another's.
pub(super) async fn shaped(
    ShapedArgs { rate, save: SaveArgs { replicas, transfer: args } }: &ShapedArgs,
    site: &TestCluster,
    ground: &Ground,
    rsync: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let mut course = Course::new(args, site, ground, rsync, stage, *replicas).await?;
    let mut once_ms = Vec::new();
    let mut bytes_sent = 0;
    for turn in 0..args.runs.runs {
        bytes_sent = bytes_sent.max(course.save(turn, args.runs.runs, *replicas).await?);
        once_ms.push(millis(course.send_once(turn, args.runs.runs).await?));
        course.others(turn, args.runs.runs, *replicas, false).await?;
    }
    let save_ms = Spread::of(course.cairn.iter().map(|lap| millis(lap.took)));
    let once_ms = Spread::of(once_ms);
    Ok(course
        .sheet("save", args, *replicas)?
        .within("shaped", ("rate_bytes_per_second", (*rate).into()))
        .spread("once_ms", once_ms)
        .ratio("once_ratio", save_ms, once_ms)
        .one("bytes_sent", bytes_sent))
}

/// Measures a load on a node that has no copy.
pub(super) async fn load(
    args: &TransferArgs,
    site: &TestCluster,
    ground: &Ground,
    rsync: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let mut course = Course::new(args, site, ground, rsync, stage, 1).await?;
    for turn in 0..args.runs.runs {
        stage.run(turn, args.runs.runs, "cairn");
        let (name, left) = (site.name(&format!("load/{turn}"))?, site.copies().len());
        let copy = ground.copy(&course.file, "to-save").await?;
        put(site, &name, copy, 1).await?;
        let node = site.client_of(&site.without_copy(&name).await?.endpoint);
        // Connect first, so that the connection set-up is not measured.
        node.hello().await?;
        site.drop_caches(ground, &course.file).await?;
        let brought = async { node.load(LoadOptions::new(name.clone())).await.map(drop).map_err(Report::from) };
        let brought = Lap::of(site.pids().as_deref(), brought, ready(())).await?;
        course.cairn.push(brought);
        site.remove(&name, left).await?;
        course.others(turn, args.runs.runs, 1, true).await?;
    }
    course.sheet("load", args, 1)
}

/// Saves `file` with `--move`.
async fn put(site: &TestCluster, name: &Name, file: PathBuf, replicas: u8) -> Result<Saved, Report> {
    let source = Source::File { path: file, take: true };
    Ok(site.client.save_version(SaveOptions { replicas, ..SaveOptions::new(name.clone(), source) }).await?.saved)
}

impl<'a> Course<'a> {
    async fn new(
        args: &TransferArgs,
        site: &'a TestCluster,
        ground: &'a Ground,
        rsync: Option<&Path>,
        stage: &'a Stage,
        copies: u8,
    ) -> Result<Self, Report> {
        let machine = MachineInfo::sample(ground.dir());
        stage.say("creating the test file");
        let file = ground.random("source", args.size).await?;
        let rsync = match rsync {
            Some(program) => Some(Rsync::start(program, ground, copies).await?),
            None => None,
        };
        // Connect first, so that the connection set-up is not measured.
        site.client.hello().await?;
        let (cairn, limit, peer) = Default::default();
        Ok(Self { site, ground, stage, machine, file, rsync, cairn, limit, peer })
    }

    /// Measures one save, and removes its segment. Returns the number of bytes that the owner sent.
    async fn save(&mut self, turn: u32, runs: u32, replicas: u8) -> Result<u64, Report> {
        let site = self.site;
        self.stage.run(turn, runs, "cairn");
        let (name, left) = (site.name(&format!("save/{turn}"))?, site.copies().len());
        let copy = self.ground.copy(&self.file, "to-save").await?;
        self.ground.settle().await?;
        let mut bytes_sent = 0;
        let saved = async {
            bytes_sent = put(site, &name, copy, replicas).await?.bytes_sent;
            Ok(())
        };
        self.cairn.push(Lap::of(site.pids().as_deref(), saved, ready(())).await?);
        site.remove(&name, left).await?;
        Ok(bytes_sent)
    }

    /// Returns the time to make one durable copy of the file over the nodes' links.
    async fn send_once(&self, turn: u32, runs: u32) -> Result<Duration, Report> {
        self.stage.run(turn, runs, "sending the file once");
        let network = self.site.network().ok_or_else(|| Report::internal("the nodes' links are not rate-limited"))?;
        self.ground.settle().await?;
        let copy = self.ground.dir().join("once");
        let (file, to) = (self.file.clone(), [copy.clone()]);
        let begun = Instant::now();
        self.ground.blocking(move |stop| limit::send_over(|| network.connect(), &file, &to, stop)).await?;
        let took = begun.elapsed();
        fs::remove_file(&copy).map_err(failed("remove", &copy))?;
        Ok(took)
    }

    /// Measures the machine's limit and rsync once each.
    async fn others(&mut self, turn: u32, runs: u32, copies: u8, cold: bool) -> Result<(), Report> {
        self.stage.run(turn, runs, "the machine's limit");
        self.prepare(cold).await?;
        let to: Vec<PathBuf> = (0..copies).map(|nth| self.ground.dir().join(format!("limit-{nth}"))).collect();
        let (file, targets) = (self.file.clone(), to.clone());
        let sent = self.ground.blocking(move |stop| limit::send(&file, &targets, stop));
        let sent = Lap::of(Some(&[]), sent, ready(())).await?;
        self.limit.push(sent);
        for path in &to {
            fs::remove_file(path).map_err(failed("remove", path))?;
        }
        if self.rsync.is_some() {
            self.stage.run(turn, runs, "rsync");
            self.prepare(cold).await?;
        }
        if let Some(rsync) = &self.rsync {
            let pushed = Lap::of(Some(&[rsync.pid()]), rsync.push(&self.file), rsync.settled()).await?;
            self.peer.push(pushed);
            rsync.clear(&self.file)?;
            self.ground.settle().await?;
        }
        Ok(())
    }

    /// Waits for earlier writes to reach the disk. With `cold`, also evicts the file from the page cache.
    async fn prepare(&self, cold: bool) -> Result<(), Report> {
        if cold { self.site.drop_caches(self.ground, &self.file).await } else { self.ground.settle().await }
    }

    fn sheet(self, bench: &'static str, args: &TransferArgs, copies: u8) -> Result<Sheet, Report> {
        let took = |laps: &[Lap]| Spread::of(laps.iter().map(|lap| millis(lap.took)));
        let amount = args.size as f64 / GB * f64::from(copies);
        let cpu = |laps: &[Lap]| Spread::of_all(laps.iter().map(|lap| Some(lap.cpu?.as_secs_f64() / amount)));
        let (cairn, limit, rsync) = (took(&self.cairn), took(&self.limit), took(&self.peer));
        let peaks: Option<Vec<u64>> =
            self.site.pids().and_then(|pids| pids.into_iter().map(cpu::peak_bytes).collect());
        let facts = vec![("size_bytes", args.size.into()), ("copies", copies.into())];
        Ok(Sheet::new(bench, self.machine, facts)
            .runs(args.runs.runs)
            .spread(format!("{bench}_ms"), cairn)
            .spread("limit_ms", limit)
            .spread("rsync_ms", rsync)
            .ratio("limit_ratio", cairn, limit)
            .ratio("rsync_ratio", cairn, rsync)
            .spread("cpu_seconds_per_gb_and_copy", cpu(&self.cairn))
            .spread("limit_cpu_seconds_per_gb_and_copy", cpu(&self.limit))
            .spread("rsync_cpu_seconds_per_gb_and_copy", cpu(&self.peer))
            .one("peak_bytes", peaks.and_then(|peaks| peaks.into_iter().max())))
    }
}
