//! The plan of a seed: the clients' steps and the faults, as plain data.

use std::time::Duration;

use cairn_node::node::RaftTimes;
use cairn_node::support::limits::Limits;
use cairn_store::disk::SMALL_BYTES_MAX;

use crate::rng::SplitMix;
use crate::world::Spec;

/// A seed that is a multiple of this number runs a closed cluster.
const CLOSED_EVERY: u64 = 3;
/// One seed in this many also runs an application under failover agents.
const AGENTS_EVERY: u64 = 4;
/// Number of concurrent clients.
const CLIENTS: usize = 6;
/// Number of steps per client.
pub(super) const STEPS: usize = 98;
/// Number of faults per seed.
const FAULTS: usize = 28;
/// Window in which faults start: about as long as the clients work.
const FAULT_WINDOW: Duration = Duration::from_secs(36);
/// Longest delay between two steps of a client, in milliseconds.
const DELAY_MS_MAX: u64 = 250;
/// Numbers of names by contention. Hot names are used constantly, warm names get about as many calls as the
/// linearisability search can handle, and cold names are rarely used.
const HOT_NAMES: u64 = 3;
const WARM_NAMES: u64 = 7;
const COLD_NAMES: u64 = 40;

/// The steps and faults of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster to simulate.
    pub spec: Spec,
    /// The steps of each client, in order.
    pub clients: Vec<Vec<Step>>,
    /// The faults to inject while the clients work.
    pub strikes: Vec<ScheduledFault>,
}

/// One operation of a client.
#[derive(Clone, Debug)]
pub struct Step {
    /// Id within the plan.
    pub id: usize,
    /// Delay before the step.
    pub delay: Duration,
    /// The operation.
    pub act: Act,
    /// The name to operate on.
    pub name: String,
    /// Seed for the remaining random choices.
    pub seed: u64,
}

/// The kind of a client's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// Saves a new version.
    Save,
    /// Saves on the condition that the epoch, and sometimes the head, is unchanged.
    SaveGuarded,
    /// Loads the newest version.
    Load,
    /// Loads and claims.
    LoadAndClaim,
    /// Loads the newest version that the node knows, which may be stale.
    LoadStale,
    /// Loads a random version.
    LoadVersion,
    /// Claims the name.
    Claim,
    /// Renews a lease.
    Renew,
    /// Releases the name.
    Release,
    /// Removes the segment.
    Remove,
    /// Removes one version.
    RemoveVersion,
    /// Pins a version.
    Pin,
    /// Unpins one version or all of them.
    Unpin,
    /// Watches the changes since a random revision.
    Watch,
    /// Lists segments, nodes and the cluster's status.
    Look,
    /// Drains a node, then cancels the drain.
    Drain,
    /// Proposes a command that must be rejected.
    Probe,
    /// Sends random bytes.
    Garbage,
}

/// Frequency of each operation, in percent.
const ACTS: [(Act, u64); 18] = [
    (Act::Save, 40),
    (Act::SaveGuarded, 8),
    (Act::Load, 12),
    (Act::LoadAndClaim, 7),
    (Act::LoadStale, 2),
    (Act::LoadVersion, 4),
    (Act::Claim, 6),
    (Act::Renew, 1),
    (Act::Release, 3),
    (Act::Remove, 2),
    (Act::RemoveVersion, 2),
    (Act::Pin, 2),
    (Act::Unpin, 2),
    (Act::Watch, 2),
    (Act::Look, 1),
    (Act::Drain, 1),
    (Act::Probe, 4),
    (Act::Garbage, 1),
];

/// One scheduled fault.
#[derive(Clone, Debug)]
pub struct ScheduledFault {
    /// Id within the plan.
    pub id: usize,
    /// Start time, counted from when the clients start.
    pub at: Duration,
    /// Duration of the fault.
    pub span: Duration,
    /// The kind of fault.
    pub fault: Fault,
    /// Seed for the remaining random choices.
    pub seed: u64,
}

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A machine loses power and restarts.
    Crash,
    /// The leader loses power.
    CrashLeader,
    /// All machines lose power simultaneously.
    CrashAll,
    /// An owner loses power during a save.
    CrashOwner,
    /// A machine loses power in the middle of a sequence of writes.
    CrashInWrite,
    /// A machine loses power while it appends a patch.
    CrashInPatch,
    /// A minority without the leader is cut off.
    CutMinority,
    /// The leader is cut off with a minority, or alone.
    CutLeader,
    /// A machine can send but not receive, or the reverse.
    OneWay,
    /// A machine is repeatedly cut off and reconnected.
    Flapping,
    /// Messages between two machines are held back and delivered later.
    Held,
    /// A machine's links have high latency.
    SlowLink,
    /// A machine's links lose messages.
    LossyLink,
    /// Earlier messages are delivered a second time, late.
    Echo,
    /// A disk is slow.
    SlowDisk,
    /// A write or an fsync fails.
    DiskError,
    /// The log's fsync fails.
    LogError,
    /// A disk is full.
    DiskFull,
    /// A byte of a copy is flipped.
    Rot,
    /// A byte of a block table is flipped.
    RotTable,
    /// A byte of a patch's record is flipped.
    RotRecord,
    /// A byte of a stack's base is flipped.
    RotBase,
    /// A copy is deleted by hand.
    Deleted,
    /// A wall clock is set forward or back by hours.
    WallClock,
    /// A machine sleeps for hours without noticing.
    Slept,
    /// A machine's disks are replaced by empty ones, and it joins as a new node.
    Replaced,
    /// A machine is lost permanently.
    Lost,
    /// A new machine joins.
    Joins,
    /// A node is removed from the cluster, and its machine rejoins as a new node.
    Removed,
}

impl Fault {
    /// Every kind of fault.
    pub const ALL: [Self; 29] = [
        Self::Crash,
        Self::CrashLeader,
        Self::CrashAll,
        Self::CrashOwner,
        Self::CrashInWrite,
        Self::CrashInPatch,
        Self::CutMinority,
        Self::CutLeader,
        Self::OneWay,
        Self::Flapping,
        Self::Held,
        Self::SlowLink,
        Self::LossyLink,
        Self::Echo,
        Self::SlowDisk,
        Self::DiskError,
        Self::LogError,
        Self::DiskFull,
        Self::Rot,
        Self::RotTable,
        Self::RotRecord,
        Self::RotBase,
        Self::Deleted,
        Self::WallClock,
        Self::Slept,
        Self::Replaced,
        Self::Lost,
        Self::Joins,
        Self::Removed,
    ];

    /// Whether the fault loses a node permanently. A plan has no more such faults than the quorum tolerates.
    fn is_permanent(self) -> bool {
        matches!(self, Self::Replaced | Self::Lost)
    }
}

impl Plan {
    /// Generates the plan for `seed`.
    pub fn of(seed: u64) -> Self {
        let rng = SplitMix::of(seed, "plan", 0);
        let spec = Spec {
            closed: seed.is_multiple_of(CLOSED_EVERY),
            applications: seed.is_multiple_of(AGENTS_EVERY),
            ..spec(&rng)
        };
        let clients = (0..CLIENTS).map(|client| {
            let step = |number| step(client * STEPS + number, seed);
            (0..STEPS).map(step).collect()
        });
        let clients = clients.collect();
        let strikes = strikes(seed, &spec);
        Self { spec, clients, strikes }
    }

    /// Returns the number of steps and faults. Their ids start at 0, steps first.
    pub fn parts(&self) -> usize {
        self.clients.iter().map(Vec::len).sum::<usize>() + self.strikes.len()
    }

    /// Whether no part has been removed.
    pub fn is_whole(&self) -> bool {
        self.parts() == CLIENTS * STEPS + FAULTS
    }

    /// Removes every part whose id `kept` rejects.
    pub fn keep(&mut self, kept: impl Fn(usize) -> bool) {
        self.clients.iter_mut().for_each(|steps| steps.retain(|step| kept(step.id)));
        self.strikes.retain(|strike| kept(strike.id));
    }
}

fn spec(rng: &SplitMix) -> Spec {
    let executors = 3 + rng.index(3);
    let storage = rng.index(3);
    let late = usize::from(rng.below(2) == 0);
    Spec {
        executors: executors + late,
        storage,
        late,
        zones: rng.one_of([0, 2, 3]),
        limits: Limits {
            reserve: 1 << 20,
            idle: Duration::from_secs(4),
            handshake: Duration::from_secs(2),
            repair_after: Duration::from_secs(6),
            scrub_period: Duration::from_secs(20),
            // The versions are small, so lower limits send some of them along the ways of large ones.
            small_bytes: rng.one_of([0, 4 << 10, SMALL_BYTES_MAX]),
            busy_copies: rng.one_of([0, 4]),
            large_bytes: rng.one_of([8 << 10, u64::MAX]),
            busy_commits: rng.one_of([0, 0, 1]),
            // The clusters are small too, so some get the gaps of a large one.
            gap_per_non_voter: Duration::from_millis(rng.one_of([5, 100])),
            log_part_bytes: 8 << 10,
            ..Limits::default()
        },
        raft: RaftTimes { snapshot_every: 60, log_kept: 20, ..RaftTimes::default() },
        disk_bytes: 64 << 20,
        step: Duration::from_millis(5),
        ..Spec::default()
    }
}

fn step(id: usize, seed: u64) -> Step {
    let rng = SplitMix::of(seed, "step", id as u64);
    let mut draw = rng.below(ACTS.iter().map(|(_, share)| share).sum());
    let act = ACTS.iter().find(|(_, share)| {
        let found = draw < *share;
        draw = draw.saturating_sub(*share);
        found
    });
    let name = match rng.below(100) {
        0..45 => format!("hot/{}", rng.below(HOT_NAMES)),
        45..75 => format!("warm/{}", rng.below(WARM_NAMES)),
        _ => format!("cold/{}", rng.below(COLD_NAMES)),
    };
    Step {
        id,
        delay: Duration::from_millis(rng.below(DELAY_MS_MAX)),
        act: act.map_or(Act::Look, |(act, _)| *act),
        name,
        seed: rng.below(u64::MAX),
    }
}

fn strikes(seed: u64, spec: &Spec) -> Vec<ScheduledFault> {
    let steps = CLIENTS * STEPS;
    let voters = if spec.executors - spec.late + spec.storage >= 5 { 5 } else { 3 };
    let mut tolerable = (voters - 1) / 2;
    let mut left = spec.late;
    let mut strikes = Vec::new();
    for number in 0..FAULTS {
        let rng = SplitMix::of(seed, "strike", number as u64);
        let mut fault = rng.one_of(Fault::ALL);
        if fault.is_permanent() {
            match tolerable {
                // Usually reserve the last tolerable failure for crashes. Otherwise every crash would stall the
                // cluster.
                0 | 1 if rng.below(3) > 0 || tolerable == 0 => fault = Fault::Crash,
                _ => tolerable -= 1,
            }
        }
        if fault == Fault::Joins {
            match left {
                0 => fault = Fault::Echo,
                _ => left -= 1,
            }
        }
        let at = Duration::from_millis(rng.below(FAULT_WINDOW.as_millis() as u64));
        let span = Duration::from_millis(match rng.below(4) {
            0 => rng.below(300),
            1 | 2 => 300 + rng.below(2_500),
            _ => 2_000 + rng.below(6_000),
        });
        strikes.push(ScheduledFault { id: steps + number, at, span, fault, seed: rng.below(u64::MAX) });
    }
    strikes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_large_enough_and_parts_can_be_removed() {
        assert_eq!(ACTS.iter().map(|(_, share)| share).sum::<u64>(), 100);
        let mut plan = Plan::of(7);
        assert!(plan.clients.iter().map(Vec::len).sum::<usize>() >= 500);
        assert!(plan.strikes.len() >= 20);
        assert!(plan.is_whole());
        let again = format!("{:?}", Plan::of(7));
        assert_eq!(format!("{plan:?}"), again);
        let last = plan.parts() - 1;
        plan.keep(|id| id == 3 || id == last);
        assert_eq!(plan.parts(), 2);
        assert!(!plan.is_whole());
    }

    #[test]
    fn plans_cover_every_fault_and_lose_at_most_two_machines() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let plan = Plan::of(seed);
            let lost = plan.strikes.iter().filter(|strike| strike.fault.is_permanent()).count();
            assert!(lost <= 2, "seed {seed}");
            seen.extend(plan.strikes.iter().map(|strike| strike.fault));
        }
        assert_eq!(seen.len(), Fault::ALL.len());
    }
}
