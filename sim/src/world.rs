//! The world: machines on a network, stepped in virtual time, with a scenario as the only client.
//!
//! - `machine`: the parts of a machine that survive a crash, and its running node.
//! - `boot`: a machine's start-up: join once, then the real `Node::start`.
//! - `control`: actions that a scenario requests between two steps: crashes, restarts, partitions.
//! - `oracle`: the checks after every step. `course`: the states that result from replaying the committed log.

mod boot;
mod control;
mod course;
mod machine;
mod oracle;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, anyhow};
use cairn_node::node::RaftTimes;
use cairn_node::support::limits::Limits;
use cairn_store::level::Level;
use cairn_store::node::{Role, WITNESS_ZONE};
use futures::future::LocalBoxFuture;
use turmoil::Sim;

use crate::cluster::Cluster;
use crate::objects::Store;
use crate::rng::SplitMix;
use crate::trace::Trace;
pub use boot::HEAD_LEASE;
pub use control::{Action, Control};
use machine::APPLICATIONS;
pub use machine::{Applications, Machine};
pub use oracle::Oracle;

/// The configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Number of executors, named `n1`, `n2`, …. `n1` creates the cluster.
    pub executors: usize,
    /// Number of storage-only machines, named `s1`, `s2`, ….
    pub storage: usize,
    /// Whether those machines are witnesses, which only vote.
    pub are_witnesses: bool,
    /// Number of executors, counted from the last, that are initially off and have not joined.
    pub late: usize,
    /// Number of further clusters on the same object store, named `r1`, `r2`, …. Each is one embedded node.
    pub rivals: usize,
    /// Whether those nodes are fenced, as under `--standby`.
    pub are_rivals_fenced: bool,
    /// Number of zones. 0 gives each machine its own zone.
    pub zones: usize,
    /// The machines that are configured with global storage.
    pub tiered: Tiered,
    /// Limits and time-outs of the nodes.
    pub limits: Limits,
    /// Raft's timing.
    pub raft: RaftTimes,
    /// Capacity of each disk, in bytes.
    pub disk_bytes: u64,
    /// Highest message latency, in milliseconds.
    pub latency_ms_max: u64,
    /// Factor by which steps and time-outs are stretched. A run that covers hours needs a large one.
    pub pace: u32,
    /// Duration of one simulation step at pace 1. Messages arrive at the start of a step.
    pub step: Duration,
    /// The highest level that the machines' programs initially support.
    pub supports: Level,
    /// Whether applications run on the executors ([`Machine::install`]).
    pub applications: bool,
    /// Whether the cluster is created closed, as with the same `cluster.secret_file` on every machine.
    pub closed: bool,
}

/// The machines that are configured with global storage. All of them share one object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tiered {
    /// No machine.
    #[default]
    Nobody,
    /// Every machine.
    Everybody,
    /// Every machine except at most this number, chosen by the seed.
    AllBut(usize),
    /// The machines with these names.
    Only(&'static [&'static str]),
}

impl Spec {
    /// Returns a cluster that quickly re-replicates the copies of a node that is down, and scrubs frequently.
    pub fn repairing() -> Self {
        let seconds = Duration::from_secs;
        let limits = Limits { repair_after: seconds(8), scrub_period: seconds(15), ..Limits::default() };
        Self { limits, ..Self::default() }
    }

    /// Restores the default scrub period, so that in practice copies are verified only when they are needed.
    pub fn unscrubbed(self) -> Self {
        Self { limits: Limits { scrub_period: Limits::default().scrub_period, ..self.limits }, ..self }
    }

    /// Adds global storage, with frequent sweeps and backups.
    pub fn with_tier(self, tiered: Tiered) -> Self {
        let seconds = Duration::from_secs;
        let limits = Limits { sweep_every: seconds(1), backup_every: seconds(10), backups: 2, ..self.limits };
        Self { limits, tiered, ..self }
    }

    /// Returns a cluster that runs at pace 200, so that a run can cover hours in a manageable number of steps.
    pub fn slow() -> Self {
        const PACE: u32 = 200;
        let (limits, raft) = (Limits::default(), RaftTimes::default());
        let limits = Limits {
            handshake: limits.handshake * PACE * 20,
            idle: limits.idle * PACE * 4,
            down_after: limits.down_after * PACE * 20,
            tick: limits.tick * PACE / 20,
            work: limits.work * PACE,
            rate_min: 1,
            reserve: 1 << 20,
            ..limits
        };
        let raft = RaftTimes {
            heartbeat: raft.heartbeat * PACE,
            election_min: raft.election_min * PACE,
            election_max: raft.election_max * PACE,
            ..raft
        };
        Self { limits, raft, pace: PACE, ..Self::default() }
    }
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            executors: 3,
            storage: 0,
            are_witnesses: false,
            late: 0,
            rivals: 0,
            are_rivals_fenced: false,
            zones: 0,
            tiered: Tiered::Nobody,
            limits: Limits { reserve: 1 << 20, log_part_bytes: 8 << 10, ..Limits::default() },
            // Take snapshots often, so that short runs exercise them.
            raft: RaftTimes { snapshot_every: 40, log_kept: 10, ..RaftTimes::default() },
            disk_bytes: 256 << 20,
            latency_ms_max: 20,
            pace: 1,
            step: Duration::from_millis(1),
            supports: Level::NEWEST,
            applications: false,
            closed: false,
        }
    }
}

/// The script that a run executes against the cluster.
///
/// Boxed, so that the world and its nodes are compiled once with this crate instead of with each binary.
pub type Scenario = Box<dyn FnOnce(Cluster) -> LocalBoxFuture<'static, anyhow::Result<()>>>;

/// The host on which all clients run.
pub const CLIENTS: &str = "client";
/// Time limit of a scenario, in virtual time at pace 1.
const SPAN_MAX: Duration = Duration::from_mins(15);
/// Ports for outgoing connections. turmoil never frees the port of a connection to a crashed machine, so a long run
/// needs many.
const PORTS: RangeInclusive<u16> = 10_000..=u16::MAX;
/// Most in-flight TCP segments per connection. A payload block is one segment.
const TCP_SEGMENTS: usize = 1024;

/// Runs a scenario and returns its virtual duration. Call it only once per process.
///
/// # Errors
/// The scenario failed, a node stopped unexpectedly, or the oracle found a violation.
pub fn run(spec: Spec, seed: u64, trace: &Trace, scenario: Scenario) -> anyhow::Result<Duration> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(UNIX_EPOCH)
        .simulation_duration(SPAN_MAX * spec.pace)
        .tick_duration(spec.step * spec.pace)
        .min_message_latency(Duration::from_micros(100))
        .max_message_latency(Duration::from_millis(spec.latency_ms_max))
        .tcp_capacity(TCP_SEGMENTS)
        .ephemeral_ports(PORTS)
        .enable_random_order()
        .build();
    let spec = Rc::new(spec);
    let (machines, objects) = (machines(&spec, seed), Store::new(seed));
    let seeds: Rc<[String]> = machines.iter().map(|machine| machine.rpc()).collect();
    let rivals = Vec::from_iter((1..=spec.rivals).map(|nth| Rc::new(Machine::rival(nth, &spec, seed))));
    for machine in machines.iter().chain(&rivals) {
        let (here, spec, seeds, trace) = (machine.clone(), spec.clone(), seeds.clone(), trace.clone());
        let objects = objects.clone();
        sim.host(machine.name.as_str(), move || {
            let (machine, spec, seeds, trace) = (here.clone(), spec.clone(), seeds.clone(), trace.clone());
            let objects = objects.clone();
            async move {
                trace.here(&machine.name);
                Ok(boot::boot(machine, spec, seed, seeds, objects).await?)
            }
        });
    }
    for machine in
        machines.iter().chain(&rivals).filter(|machine| spec.applications && machine.role == Role::Executor)
    {
        let (here, trace) = (machine.clone(), trace.clone());
        sim.host(machine.applications_host(), move || {
            let (machine, trace) = (here.clone(), trace.clone());
            async move {
                trace.here(&machine.applications_host());
                machine.run_applications().await;
                std::future::pending().await
            }
        });
    }
    let control = Rc::new(Control::default());
    let cluster_of = |machines, nth| {
        Cluster::new(machines, control.clone(), objects.clone(), SplitMix::of(seed, "scenario", nth), spec.clone())
    };
    let mut cluster = cluster_of(machines.clone(), 0);
    cluster.rivals = rivals.iter().zip(1..).map(|(machine, nth)| cluster_of(vec![machine.clone()], nth)).collect();
    let scenario = scenario(cluster.clone());
    let client_trace = trace.clone();
    sim.client(CLIENTS, async move {
        client_trace.here(CLIENTS);
        // Format the whole error chain, because turmoil would print only the outermost error.
        scenario.await.map_err(|error| format!("{error:#}").into())
    });

    let power = SplitMix::of(seed, "power", 0);
    let world = World {
        machines: [machines, rivals].concat(),
        objects,
        power,
        latency: spec.latency_ms_max,
        applications: spec.applications,
    };
    loop {
        trace.set_now(sim.elapsed());
        let finished = sim.step().map_err(|e| anyhow!("{e:#}"))?;
        for each in [&cluster].into_iter().chain(cluster.rivals.iter()) {
            let checked = each.oracle.borrow_mut().check(each.machines(), &world.objects, sim.elapsed());
            checked.with_context(|| format!("after {:?}", sim.elapsed()))?;
        }
        world.switch_off_stopped(&mut sim)?;
        if finished {
            return Ok(sim.elapsed());
        }
        for (action, done) in control.take() {
            world.act(&mut sim, &action);
            // The scenario may have ended.
            let _ = done.send(());
        }
    }
}

fn machines(spec: &Spec, seed: u64) -> Vec<Rc<Machine>> {
    let names = |prefix: &'static str, count: usize| (1..=count).map(move |n| format!("{prefix}{n}"));
    let executors = names("n", spec.executors).map(|name| (name, Role::Executor));
    let storage = names("s", spec.storage).map(|name| (name, Role::Storage));
    let make = |(number, (name, role)): (usize, (String, Role))| {
        let zone = match spec.zones {
            _ if role == Role::Storage && spec.are_witnesses => WITNESS_ZONE.into(),
            0 => format!("zone-{name}"),
            zones => format!("zone-{}", number % zones),
        };
        Rc::new(Machine::new(&name, role, zone, spec, seed))
    };
    let machines: Vec<_> = executors.chain(storage).enumerate().map(make).collect();
    let late = machines.iter().take(spec.executors).rev().take(spec.late);
    late.for_each(|machine| machine.switch_off());
    give_tier(&machines, spec.tiered, seed);
    machines
}

fn give_tier(machines: &[Rc<Machine>], tiered: Tiered, seed: u64) {
    let mut without: BTreeSet<usize> = BTreeSet::new();
    if let Tiered::AllBut(most) = tiered {
        let rng = SplitMix::of(seed, "tiered", 0);
        let count = rng.index(most + 1);
        without.extend((0..count).map(|_| rng.index(machines.len())));
    }
    for (number, machine) in machines.iter().enumerate() {
        machine.set_tier(match tiered {
            Tiered::Nobody => false,
            Tiered::Everybody => true,
            Tiered::AllBut(_) => !without.contains(&number),
            Tiered::Only(names) => names.contains(&machine.name.as_str()),
        });
    }
}

/// The machines and their environment.
struct World {
    machines: Vec<Rc<Machine>>,
    objects: Store,
    power: SplitMix,
    /// Highest message latency, in milliseconds.
    latency: u64,
    applications: bool,
}

impl World {
    fn named<'a>(&'a self, names: &'a [String]) -> impl Iterator<Item = &'a Rc<Machine>> {
        self.machines.iter().filter(|machine| names.contains(&machine.name))
    }

    /// Returns the host of a machine's applications, if it runs any.
    fn applications_of(&self, machine: &Machine) -> Option<String> {
        (self.applications && machine.role == Role::Executor).then(|| machine.applications_host())
    }

    /// Switches off every machine whose node has stopped on its own or whose disk has lost power.
    fn switch_off_stopped(&self, sim: &mut Sim<'_>) -> anyhow::Result<()> {
        for machine in &self.machines {
            let stopped = machine.take_stop()?.is_some();
            let dead = machine.is_on() && machine.is_dead();
            // A disk that has failed works again only after a reboot.
            let has_failed = machine.disk.failed().is_some() || machine.log.failed();
            if stopped && !dead && !has_failed && self.applications_of(machine).is_some() {
                Self::kill(sim, machine);
            } else if stopped || dead {
                self.crash(sim, machine);
            }
        }
        Ok(())
    }

    fn crash(&self, sim: &mut Sim<'_>, machine: &Machine) {
        machine.forget_node();
        sim.crash(machine.name.as_str());
        if let Some(host) = self.applications_of(machine) {
            sim.crash(host);
        }
        machine.crash(&self.power);
    }

    fn start(&self, sim: &mut Sim<'_>, machine: &Machine) {
        machine.switch_on();
        sim.bounce(machine.name.as_str());
        if let Some(host) = self.applications_of(machine).filter(|host| !sim.is_host_running(host.as_str())) {
            sim.bounce(host);
        }
    }

    /// Kills a node's process. Its disk loses nothing.
    fn kill(sim: &mut Sim<'_>, machine: &Machine) {
        machine.forget_node();
        sim.crash(machine.name.as_str());
        machine.switch_off();
    }

    /// Returns `names` and the hosts of their applications.
    fn with_applications(&self, names: &[String]) -> Vec<String> {
        let applications = self.named(names).filter_map(|machine| self.applications_of(machine));
        names.iter().cloned().chain(applications).collect()
    }

    fn each_pair(&self, one: &[String], others: &[String], act: impl Fn(&str, &str)) {
        pairs(&self.with_applications(one), &self.with_applications(others)).for_each(|(a, b)| act(a, b));
    }

    fn act(&self, sim: &mut Sim<'_>, action: &Action) {
        tracing::info!(?action, "applying an action");
        match action {
            Action::Crash(names) => self.named(names).for_each(|machine| self.crash(sim, machine)),
            Action::Start(names) => {
                let off = self.named(names).filter(|machine| !machine.is_on() && !machine.is_lost());
                off.for_each(|machine| self.start(sim, machine));
            }
            Action::Kill(names) => {
                self.named(names).filter(|machine| machine.is_on()).for_each(|machine| Self::kill(sim, machine));
            }
            Action::Respawn(name) => {
                if let Some(machine) = self.machines.iter().find(|m| m.name == *name && !m.is_on())
                    && sim.is_host_running(machine.applications_host())
                {
                    self.start(sim, machine);
                }
            }
            Action::Wipe(name) => {
                self.machines.iter().filter(|m| m.name == *name && !m.is_on()).for_each(|m| m.wipe());
            }
            Action::Found(name) => {
                self.machines.iter().filter(|m| m.name == *name && !m.is_on()).for_each(|m| m.found());
            }
            Action::LayAside { name, founds } => {
                self.machines.iter().filter(|m| m.name == *name && !m.is_on()).for_each(|m| m.lay_aside(*founds));
            }
            Action::Partition(one, others) => self.each_pair(one, others, |a, b| sim.partition(a, b)),
            Action::Deafen(one, others) => self.each_pair(one, others, |a, b| sim.partition_oneway(a, b)),
            Action::Hold(one, others) => self.each_pair(one, others, |a, b| sim.hold(a, b)),
            Action::Slow(one, others, span) => {
                self.each_pair(one, others, |a, b| sim.set_link_max_message_latency(a, b, *span));
            }
            Action::Lossy(one, others, part) => {
                for (a, b) in pairs(&self.with_applications(one), &self.with_applications(others)) {
                    sim.set_link_fail_rate(a, b, *part);
                }
            }
            Action::Heal(one, others) => {
                let usual = Duration::from_millis(self.latency);
                for (a, b) in pairs(&self.with_applications(one), &self.with_applications(others)) {
                    sim.set_link_max_message_latency(a, b, usual);
                    sim.set_link_fail_rate(a, b, 0.0);
                    sim.release(a, b);
                    sim.repair(a, b);
                }
            }
        }
    }
}

/// Returns the links between `one` and `others`. A machine's applications are never cut off from its own node.
fn pairs<'a>(one: &'a [String], others: &'a [String]) -> impl Iterator<Item = (&'a str, &'a str)> {
    let machine = |host: &'a String| host.strip_suffix(APPLICATIONS).unwrap_or(host);
    let with = move |a: &'a String| {
        others.iter().filter(move |b| machine(b) != machine(a)).map(move |b| (a.as_str(), b.as_str()))
    };
    one.iter().flat_map(with)
}
