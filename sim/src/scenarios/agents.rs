//! Three failover agents keep one application running while machines, processes, links, clocks and disks fail.
//!
//! The faults are drawn from the seed and overlap. The application also fails on its own. After all faults have
//! ended, the application must run again from a complete state, and its last state must be saved when the agents are
//! asked to exit.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use cairn_client::agent::machine::{Capture, Order, Settings};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::agent::{Behaviour, Ledger, Options, Site, WriteMode};
use crate::cluster::Cluster;
use crate::invariants::alone;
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
/// How long a command must run to count as recovered.
const STEADY: Duration = Duration::from_secs(10);
/// Time limit for that recovery after all faults have ended.
const RECOVERY_MAX: Duration = Duration::from_secs(120);
/// Time limit for all agents to exit.
const END_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let ledger = Rc::new(Ledger::new(&cluster, "app/state".parse()?));
    let rng = &cluster.rng;
    let modes = [None, Some(WriteMode::Renames), Some(WriteMode::InPlace), Some(WriteMode::KeepsOpen)];
    let behaviour = Rc::new(Behaviour { mode: rng.one_of(modes), synced: rng.below(4) > 0, calm: Cell::new(false) });
    let options = options(rng);
    let mut sites = Vec::new();
    for name in cluster.executors_without(&[]) {
        // At least two agents are standbys. The third may refuse to run while another node holds the lease.
        let standby = sites.len() < 2 || rng.below(3) > 0;
        let settings = Settings { standby, ..options.settings.clone() };
        sites.push(Site::new(&cluster, &name, Options { settings, ..options.clone() }, &behaviour, &ledger)?);
    }
    // The state that an agent finds at its path becomes the first version.
    if let Some(site) = sites.get(rng.index(sites.len())) {
        site.put_first_state()?;
    }
    sites.iter().for_each(|site| site.install());
    let script = async {
        until("saved its first state", RECOVERY_MAX, || ledger.had_whole()).await?;
        let sequences = (0..SEQUENCES).map(|number| {
            let rng = SplitMix::of(rng.below(u64::MAX), "faults", number as u64);
            inject_faults(&cluster, &sites, rng)
        });
        futures::future::join_all(sequences).await;
        calm(&cluster, &behaviour).await;
        until("ran steadily after all faults", RECOVERY_MAX, || sites.iter().any(|site| site.steady() >= STEADY))
            .await?;
        sites.iter().for_each(|site| site.end());
        until("exited", END_MAX, || sites.iter().all(|site| site.has_ended())).await?;
        ledger.check_end(&sites)
    };
    tokio::select! {
        biased;
        wrong = watch(&ledger, &sites) => wrong,
        result = script => result,
    }
}

fn options(rng: &SplitMix) -> Options {
    let seconds = |most: u64| Duration::from_millis(1_000 + rng.below(most * 1_000));
    let settings = Settings {
        state: "/srv/state".into(),
        every: Some(seconds(4)),
        // The application does not survive a kill in the middle of a write.
        capture: Capture::Closed,
        grace: seconds(3),
        restarts: rng.one_of([4, 5, 5]),
        last_save: Duration::from_secs(10),
        health_every: (rng.below(2) == 0).then_some(Duration::from_secs(2)),
        ..Settings::default()
    };
    // Keep at least two versions. Otherwise a save whose reply was lost could displace the last complete version.
    Options { settings, lease: seconds(5), replicas: 1, keep: rng.one_of([2, 2, 3]) }
}

/// Checks the invariants continuously.
async fn watch(ledger: &Ledger, sites: &[Rc<Site>]) -> anyhow::Result<()> {
    loop {
        ledger.check()?;
        let commands: Vec<_> = sites.iter().filter_map(|site| site.command()).collect();
        if let Some(wrong) = alone::violations(ledger.name(), &commands).first() {
            bail!("{wrong}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn until(what: &str, limit: Duration, condition: impl Fn() -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    while !condition() {
        ensure!(Instant::now() < deadline, "J: no command {what} within {limit:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Ends all faults.
async fn calm(cluster: &Cluster, behaviour: &Behaviour) {
    behaviour.calm.set(true);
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
        Fault::ClockJump if machine.leads().is_none() => site.jump(Duration::from_millis(rng.below(JUMP_MS_MAX))),
        Fault::ClockJump => {}
        Fault::SetClock => machine.skew.set_wall(i64::try_from(rng.below(JUMP_MS_MAX)).unwrap_or(0) * 1_000),
        Fault::FullDisk => {
            let used = cluster.spec.disk_bytes - machine.disk.with_files(|files| files.free());
            machine.disk.set_capacity(used + rng.one_of([0, cluster.spec.limits.reserve]));
            sleep(span).await;
            machine.disk.set_capacity(cluster.spec.disk_bytes);
            cluster.act(Action::Start(names)).await;
        }
        Fault::KillAgent => site.kill(),
        Fault::StopAgent => site.stop_for(span).await,
        Fault::EndAgent => site.order(Order::End(Signal::TERM.as_raw())),
    }
}
