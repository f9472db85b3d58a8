//! `cairn bench small`: repeated saves of small files, like those of an application that checkpoints often.

use std::path::Path;
use std::sync::Arc;

use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{InMemory, SaveOptions};
use cairn_client_terminal::report::Report;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::name::Name;
use cairn_store::segment::Kind;

use super::args::SmallArgs;
use super::clients::{Repeat, Tallies, Tally, repeat, repeat_at_most};
use super::lab::etcd::{Etcd, Put};
use super::machine::MachineInfo;
use super::results::Sheet;
use super::scratch::Ground;
use super::site::TestCluster;
use super::stats::{Spread, millis};
use super::status_line::Stage;
use super::{cpu, limit};

/// Bytes after which an etcd measurement ends early. etcd keeps every revision on disk and up to 100,000 log entries
/// in memory. Each run has a new cluster, and its two measurements fill at most half of the default quota of 2 GiB.
const ETCD_BYTES_MAX: u64 = 512 << 20;
/// Bytes that a put counts for in addition to its value: one page of etcd's database.
const ETCD_OVERHEAD_BYTES: u64 = 4096;

/// A simulated application that saves from its memory.
pub(super) struct Application {
    client: Client,
    name: Name,
    replicas: u8,
    bytes: Arc<[u8]>,
    saves: u64,
}

impl Application {
    /// Creates an application that uses `client`, and saves once to register the name.
    pub(super) async fn new(
        site: &TestCluster,
        client: Client,
        name: Name,
        replicas: u8,
        bytes: Arc<[u8]>,
    ) -> Result<Self, Report> {
        // Fail early if the node is on another machine.
        site.spool_of(&client).await?;
        let mut application = Self { client, name, replicas, bytes, saves: 0 };
        application.once().await?;
        Ok(application)
    }

    /// Returns the next version. Each block starts with the number of the save, so that no holder has it already.
    fn next_version(&mut self) -> Arc<[u8]> {
        self.saves += 1;
        for block in Arc::make_mut(&mut self.bytes).chunks_mut(BLOCK_BYTES) {
            block.iter_mut().zip(self.saves.to_le_bytes()).for_each(|(byte, stamp)| *byte = stamp);
        }
        Arc::clone(&self.bytes)
    }
}

impl Repeat for Application {
    async fn once(&mut self) -> Result<(), Report> {
        let source = InMemory { kind: Kind::File, bytes: self.next_version(), spool_file: None };
        let options = SaveOptions { replicas: self.replicas, ..SaveOptions::new(self.name.clone(), source) };
        self.client.save_from_memory(options).await?;
        Ok(())
    }
}

pub(super) async fn run(
    args: &SmallArgs,
    site: &TestCluster,
    ground: &Ground,
    etcd: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let machine = MachineInfo::sample(ground.dir());
    let (runs, span) = (args.runs.runs, args.span.duration());
    let file = ground.random("source", args.size).await?;
    let bytes: Arc<[u8]> = std::fs::read(&file).map_err(super::scratch::failed("read", &file))?.into();
    let mut many = Vec::new();
    for (nth, client) in site.clients(args.clients + 1).enumerate() {
        let name = site.name(&format!("small/{nth}"))?;
        many.push(Application::new(site, client, name, args.replicas, bytes.clone()).await?);
    }
    // The single client uses the first endpoint, for both Cairn and etcd.
    let mut one: Vec<_> = many.drain(..1).collect();
    let mut results = Results::default();
    for turn in 0..runs {
        stage.run(turn, runs, "cairn");
        ground.settle().await?;
        let (saves, cpu) = cpu::during(site.pids(), repeat(&mut many, span)).await;
        let saves = saves?;
        results.cpu_ms_per_save.push(cpu.map(|cpu| millis(cpu) / saves.operations as f64));
        results.saves.many.push(saves);
        ground.settle().await?;
        results.saves.one.push(repeat(&mut one, span).await?);
        if args.replicas > 0 {
            stage.run(turn, runs, "the machine's limit");
            ground.settle().await?;
            let (file, dir) = (file.clone(), ground.dir().to_owned());
            let shape = (args.clients, args.replicas);
            let took = ground.blocking(move |stop| limit::send_again(&file, &dir, shape, span, stop)).await?;
            results.limits.push(Tally::of(took, span)?);
        }
        if let Some(program) = etcd {
            stage.run(turn, runs, "etcd");
            measure_etcd(args, program, ground, &mut results.puts).await?;
        }
    }
    Ok(results.sheet(args, machine))
}

/// Measures a new etcd cluster with many clients and with one, and adds the results to `puts`.
async fn measure_etcd(args: &SmallArgs, program: &Path, ground: &Ground, puts: &mut Tallies) -> Result<(), Report> {
    let etcd = Etcd::start(program, ground).await?;
    let value_bytes = usize::try_from(args.size).unwrap_or(usize::MAX);
    let puts_max = ETCD_BYTES_MAX / (args.size + ETCD_OVERHEAD_BYTES);
    for (count, tallies) in [(args.clients, &mut puts.many), (1, &mut puts.one)] {
        let mut clients = Vec::new();
        for nth in 0..count {
            clients.push(Put::new(etcd.endpoint(nth as usize), nth, value_bytes).await?);
        }
        ground.settle().await?;
        tallies.push(repeat_at_most(&mut clients, args.span.duration(), puts_max).await?);
    }
    Ok(())
}

/// The results of all runs.
#[derive(Default)]
struct Results {
    saves: Tallies,
    /// CPU time of the nodes with many clients. `None` if the nodes' processes are unknown.
    cpu_ms_per_save: Vec<Option<f64>>,
    limits: Vec<Tally>,
    puts: Tallies,
}

impl Results {
    fn sheet(self, args: &SmallArgs, machine: MachineInfo) -> Sheet {
        let Self { saves, cpu_ms_per_save, limits, puts } = self;
        let rate = |tallies: &[Tally]| Spread::of(tallies.iter().map(|tally| tally.per_second));
        let p50 = |tallies: &[Tally]| Spread::of(tallies.iter().map(|tally| tally.p50_ms));
        let p99 = |tallies: &[Tally]| Spread::of(tallies.iter().map(|tally| tally.p99_ms));
        let facts = vec![
            ("size_bytes", args.size.into()),
            ("copies", args.replicas.into()),
            ("clients", args.clients.into()),
            ("seconds", args.span.seconds.into()),
        ];
        Sheet::new("small", machine, facts)
            .runs(args.runs.runs)
            .spread("saves_per_second", rate(&saves.many))
            .spread("p50_ms", p50(&saves.many))
            .spread("p99_ms", p99(&saves.many))
            .spread("node_cpu_ms_per_save", Spread::of_all(cpu_ms_per_save))
            .spread("one_client_saves_per_second", rate(&saves.one))
            .spread("one_client_p50_ms", p50(&saves.one))
            .spread("one_client_p99_ms", p99(&saves.one))
            .spread("limit_per_second", rate(&limits))
            .spread("limit_p50_ms", p50(&limits))
            .ratio("limit_ratio", rate(&limits), rate(&saves.many))
            .spread("etcd_puts_per_second", rate(&puts.many))
            .spread("etcd_p50_ms", p50(&puts.many))
            .spread("etcd_one_client_puts_per_second", rate(&puts.one))
            .spread("etcd_one_client_p50_ms", p50(&puts.one))
            .ratio("etcd_ratio", rate(&saves.many), rate(&puts.many))
            .ratio("etcd_one_client_p50_ratio", p50(&saves.one), p50(&puts.one))
    }
}
