//! `cairn bench`: measures the cluster, and compares it with the machine's limits and with other programs.
//!
//! - `args`: command-line arguments; `size`: parses sizes;
//! - `site`: the cluster under test, either a running one or a temporary one; `node_process`: one of its nodes;
//!   `scratch`: the scratch directory;
//! - `transfer`: `bench save`, `shaped` and `load`; `delta`, `patch`, `small`, `meta`, `memory`, `many`,
//!   `repair`, `lead`, `handshake`: one benchmark each; `fill`: segments for a script to measure with;
//! - `lab`: the peers (rsync, etcd) and the rate-limited links;
//! - `plain`: the unencrypted connections of `--open`;
//! - `clients`: concurrent clients that repeat an operation and record its latency;
//! - `limit`: the machine's limit for the same work;
//! - `stats`: medians; `cpu`: resource usage of processes; `machine`: describes the host; `results`: the printed
//!   result;
//! - `program`: child processes that end with the benchmark; `status_line`: the status line on a terminal.
//!
//! Runs are interleaved (cairn, limit, peer, cairn, limit, peer), so that background load affects all of them
//! equally. However a benchmark ends, its segments are removed, its processes stopped and its directory deleted.

mod args;
mod clients;
mod cpu;
mod delta;
mod fill;
mod handshake;
mod lab;
mod lead;
mod limit;
mod machine;
mod many;
mod memory;
mod meta;
mod node_process;
mod patch;
mod plain;
mod program;
mod repair;
mod results;
mod scratch;
mod site;
mod size;
mod small;
mod stats;
mod status_line;
mod transfer;

pub use self::args::BenchCommand;
use cairn_client_protocol::input::address;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::interruptions::interrupted;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use futures::future::LocalBoxFuture;

use self::lab::{Peers, network};
use self::results::Sheet;
use self::scratch::Ground;
use self::site::{Shape, TestCluster};
use self::status_line::Stage;

/// Runs one benchmark. It cleans up even if a signal ends it early.
pub fn run<'a>(
    globals: &'a Globals,
    command: BenchCommand,
    output: &'a Output,
) -> LocalBoxFuture<'a, Result<u8, Report>> {
    Box::pin(async move {
        let interrupted = interrupted();
        tokio::pin!(interrupted);
        let link_rate = command.link_rate();
        if link_rate.is_some() && globals.flagged_endpoints().is_some() {
            return Err(site::not_own("links can be rate-limited only"));
        }
        // From its own network namespace, the benchmark cannot reach the nodes in `CAIRN_ENDPOINTS`.
        let named = named_endpoints(globals).filter(|_| link_rate.is_none());
        let common = command.common();
        if common.open && named.is_some() {
            return Err(site::not_own("--open can be used only"));
        }
        // Report missing programs before starting anything.
        let peers = Peers::find(&command, output)?;
        if let Some(rate) = link_rate {
            network::enter(rate)?;
        }
        let stage = Stage::new();
        let prepared = async {
            stage.say("starting");
            match named {
                Some(endpoints) => {
                    let site = TestCluster::running(endpoints, globals.timeout()).await?;
                    let ground = Ground::make(common.dir.as_deref().unwrap_or(site.beside_spool()))?;
                    Ok::<_, Report>((site, ground))
                }
                None => {
                    let ground = Ground::make(common.dir.as_deref().unwrap_or(&std::env::temp_dir()))?;
                    let shape = shape(&command);
                    let dir = ground.folder("cluster")?;
                    let site = match link_rate {
                        Some(rate) => {
                            TestCluster::start_shaped(&dir, shape.nodes, rate, common.open, globals.timeout()).await?
                        }
                        None => TestCluster::start(&dir, &shape, common.open, globals.timeout()).await?,
                    };
                    Ok((site, ground))
                }
            }
        };
        let (site, ground) = tokio::select! {
            prepared = prepared => prepared?,
            report = &mut interrupted => return Err(report.without_effect()),
        };
        let measured = tokio::select! {
            measured = measure(&command, &site, &ground, &peers, &stage) => measured,
            report = &mut interrupted => Err(report.without_effect()),
        };
        stage.say("cleaning up");
        // The order matters: delete the directory only after all processes that write to it have stopped.
        let is_closed = site.is_closed;
        let cleaned_up = site.clean_up().await;
        drop(ground);
        drop(stage);
        let sheet = match (measured, &cleaned_up) {
            // The hint about leftover segments matters more than the hint of the original error.
            (Err(report), Err(Report { hint: Some(left), .. })) => {
                return Err(Report { hint: Some(format!("some segments were not removed: {left}")), ..report });
            }
            (measured, _) => measured?,
        };
        output.print(&sheet.fact("closed", is_closed))?;
        cleaned_up.map(|()| 0)
    })
}

/// Returns the endpoints of an existing cluster to measure. Those in a key file do not count, so that a key in the
/// environment is not enough to put its cluster under load.
fn named_endpoints(globals: &Globals) -> Option<Vec<String>> {
    globals.flagged_endpoints().or_else(address::from_env)
}

/// Returns the shape of the cluster to start for `command`.
fn shape(command: &BenchCommand) -> Shape {
    match command {
        BenchCommand::Save(args) => holding(args.replicas),
        BenchCommand::Shaped(args) => holding(args.save.replicas),
        BenchCommand::Delta(args) => holding(args.save.replicas),
        BenchCommand::Small(args) => holding(args.replicas),
        BenchCommand::Many(args) => many::shape(args),
        BenchCommand::Repair(args) => repair::shape(args),
        BenchCommand::Handshake(_) => Shape { nodes: 1, ..Shape::default() },
        _ => Shape::default(),
    }
}

/// Returns a shape with enough nodes for an owner and `replicas` replicas.
fn holding(replicas: u8) -> Shape {
    let shape = Shape::default();
    Shape { nodes: shape.nodes.max(u16::from(replicas) + 1), ..shape }
}

async fn measure(
    command: &BenchCommand,
    site: &TestCluster,
    ground: &Ground,
    peers: &Peers,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let rsync = peers.rsync.as_deref();
    match command {
        BenchCommand::Save(args) => transfer::save(args, site, ground, rsync, stage).await,
        BenchCommand::Load(args) => transfer::load(args, site, ground, rsync, stage).await,
        BenchCommand::Shaped(args) => transfer::shaped(args, site, ground, rsync, stage).await,
        BenchCommand::Delta(args) => delta::run(args, site, ground, rsync, stage).await,
        BenchCommand::Patch(args) => patch::run(args, site, ground, stage).await,
        BenchCommand::Small(args) => small::run(args, site, ground, peers.etcd.as_deref(), stage).await,
        BenchCommand::Meta(args) => meta::run(args, site, ground, peers.etcd.as_deref(), stage).await,
        BenchCommand::Memory(args) => memory::run(args, site, ground, stage).await,
        BenchCommand::Many(args) => many::run(args, site, ground, stage).await,
        BenchCommand::Repair(args) => repair::run(args, site, ground, stage).await,
        BenchCommand::Fill(args) => fill::run(args, site, ground).await,
        BenchCommand::Lead(args) => lead::run(args, site, ground, stage).await,
        BenchCommand::Handshake(args) => handshake::run(args, site, ground, stage).await,
    }
}
