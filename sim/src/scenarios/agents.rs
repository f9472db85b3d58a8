//! Three failover agents keep one application running while machines, processes, links, clocks and disks fail.
//!
//! The faults are drawn from the seed and overlap. The application also fails on its own, and an operator moves it and
//! rolls it back. After all faults have ended, the application must run again from a complete state, and its last
//! state must be saved when the agents are asked to exit.

use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::machine::Order;
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::agent::{Deployment, Site, SpoolSpace};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Action;

/// Number of consecutive faults in one sequence.
const FAULTS: usize = 9;
/// Number of concurrent fault sequences.
const SEQUENCES: usize = 2;
/// Longest delay before a fault, in milliseconds.
const DELAY_MS_MAX: u64 = 8_000;
/// Longest duration of a fault, in milliseconds.
const FAULT_MS_MAX: u64 = 9_000;
/// Largest clock jump, in milliseconds.
const JUMP_MS_MAX: u64 = 10_000;
/// Number of commands of the operator.
const COMMANDS: usize = 10;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    endure(&cluster, &deployment).await
}

pub(super) async fn endure(cluster: &Cluster, deployment: &Deployment) -> anyhow::Result<()> {
    let script = async {
        deployment.until_saved().await?;
        let sequences = (0..SEQUENCES).map(|number| {
            let rng = SplitMix::of(cluster.rng.below(u64::MAX), "faults", number as u64);
            inject_faults(cluster, &deployment.sites, rng)
        });
        let operator = async {
            for _ in 0..COMMANDS {
                deployment.steer().await?;
            }
            anyhow::Ok(())
        };
        futures::join!(join_all(sequences), operator).1?;
        deployment.sites.iter().for_each(|site| site.spool.set(SpoolSpace::Free));
        calm(cluster).await;
        deployment.until_recovered().await?;
        deployment.end().await?;
        deployment.check_end()
    };
    deployment.watch(script).await
}

/// Ends all faults.
async fn calm(cluster: &Cluster) {
    cluster.heal().await;
    for machine in cluster.machines() {
        machine.disk.set_capacity(cluster.spec.disk_bytes);
        machine.skew.set_wall(0);
    }
    let off: Vec<&str> = cluster.machines().iter().filter(|m| !m.is_on()).map(|m| m.name.as_str()).collect();
    cluster.start(&off).await;
}

/// A fault of a machine with an agent.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The machine loses power.
    Crash,
    /// The node is killed.
    KillNode,
    /// The machine is cut off from all others.
    CutOff,
    /// The machine sleeps.
    Sleep,
    /// The monotonic clock jumps forward.
    ClockJump,
    /// The wall clock is changed.
    SetClock,
    /// The disk is full.
    FullDisk,
    /// The last save before the next hand-over finds the spool full.
    FullSpool,
    /// The agent is killed.
    KillAgent,
    /// The agent is suspended for the duration of the fault.
    StopAgent,
    /// The agent is asked to exit.
    EndAgent,
}

async fn inject_faults(cluster: &Cluster, sites: &[Rc<Site>], rng: SplitMix) {
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(rng.below(DELAY_MS_MAX))).await;
        let owner = sites.iter().find(|site| site.command().is_some()).filter(|_| rng.below(2) == 0);
        let Some(site) = owner.or_else(|| sites.get(rng.index(sites.len()))) else { return };
        let fault = rng.one_of([
            Fault::Crash,
            Fault::Crash,
            Fault::KillNode,
            Fault::CutOff,
            Fault::CutOff,
            Fault::Sleep,
            Fault::ClockJump,
            Fault::SetClock,
            Fault::FullDisk,
            Fault::FullSpool,
            Fault::KillAgent,
            Fault::KillAgent,
            Fault::StopAgent,
            Fault::EndAgent,
        ]);
        let span = Duration::from_millis(rng.below(FAULT_MS_MAX));
        tracing::info!(machine = site.machine.name, ?fault, ?span, "injecting a fault");
        inject(cluster, site, fault, span, &rng).await;
    }
}

async fn inject(cluster: &Cluster, site: &Site, fault: Fault, span: Duration, rng: &SplitMix) {
    let (machine, names) = (&site.machine, vec![site.machine.name.clone()]);
    match fault {
        Fault::Crash => {
            cluster.act(Action::Crash(names.clone())).await;
            sleep(span).await;
            cluster.act(Action::Start(names)).await;
        }
        Fault::KillNode => {
            cluster.act(Action::Kill(names.clone())).await;
            sleep(span).await;
            cluster.act(Action::Start(names)).await;
        }
        Fault::CutOff => {
            let others = cluster.machines().iter().map(|machine| machine.name.clone());
            let others: Vec<String> = others.filter(|name| *name != machine.name).collect();
            let lost = rng.below(2) == 0;
            let cut = if lost { Action::Partition } else { Action::Hold };
            cluster.act(cut(names.clone(), others.clone())).await;
            sleep(span).await;
            cluster.act(Action::Heal(names, others)).await;
        }
        Fault::Sleep => site.sleep_for(span).await,
        // The leader's clock must not jump: log time would follow it, although the other machines have not slept.
        Fault::ClockJump if machine.leads().is_none() => {
            machine.skew.jump(Duration::from_millis(rng.below(JUMP_MS_MAX)))
        }
        Fault::ClockJump => {}
        Fault::SetClock => machine.skew.set_wall(i64::try_from(rng.below(JUMP_MS_MAX)).unwrap_or(0) * 1_000),
        Fault::FullDisk => {
            let used = cluster.spec.disk_bytes - machine.disk.with_files(|files| files.free());
            machine.disk.set_capacity(used + rng.one_of([0, cluster.spec.limits.reserve]));
            sleep(span).await;
            machine.disk.set_capacity(cluster.spec.disk_bytes);
            cluster.act(Action::Start(names)).await;
        }
        Fault::FullSpool => site.spool.set(SpoolSpace::FullAtHandOver),
        Fault::KillAgent => site.kill(),
        Fault::StopAgent => site.stop_for(span).await,
        Fault::EndAgent => site.order(Order::End(Signal::TERM.as_raw())),
    }
}
