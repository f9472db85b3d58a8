//! The checks that run on every machine after every step.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use cairn_node::raft::View;
use cairn_node::raft::types::{LogEntry, Vote};
use cairn_store::archive::Archive;
use cairn_store::archive::key::Key;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, SegmentId};
use cairn_store::meta::invariant::{broken, violations};
use cairn_store::meta::{Command, State};
use cairn_store::name::Name;
use cairn_store::segment::{Copy, Epoch, Version};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use openraft::EntryPayload;

use super::Machine;
use super::course::Course;
use crate::chronicle::Chronicle;
use crate::invariants::ids::Ids;
use crate::invariants::{archived, deleted, durable, owner, rights, steered};
use crate::objects::Store;

/// Tolerance of the log time check, because clocks are read within a step.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Interval in revisions at which the full state is checked and each node's state is compared with the log. An error
/// in a state persists, so none is missed.
const FULL_CHECK_EVERY: u64 = 16;

/// Observes every state that a node publishes, and every leader.
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    /// The committed changes.
    pub chronicle: Chronicle,
    /// Every node that was ever a member.
    pub ids: Ids,
    /// The leader of each term. Log time relies on there being only one (R4).
    leaders: BTreeMap<u64, String>,
    /// The last vote of each node. A vote survives crashes, so it never goes back and never changes within a term.
    votes: BTreeMap<Incarnation, Vote>,
    /// The states that result from replaying the committed log.
    course: Course,
    /// The last state that each machine published.
    shown: BTreeMap<String, State>,
    /// The cluster to which each node belongs.
    clusters: BTreeMap<Incarnation, ClusterId>,
    /// The monotonic clock of each machine.
    clocks: BTreeMap<String, Clock>,
    /// Sum of the clock jumps of machines while they were the leader.
    jumped: Duration,
    /// New versions whose copies have not been checked yet.
    unchecked: Vec<(Name, Epoch, Version)>,
    /// Copies of older versions that became referenced in this step.
    confirmed: Vec<Confirmed>,
    /// Revision and archived objects of the newest state that was checked.
    checked_archives: (u64, OrdMap<SegmentId, Arc<Archive>>),
}

/// The sum of a clock's jumps at the last check, and whether its machine was the leader then.
#[derive(Clone, Debug, Default)]
struct Clock {
    jumped: Duration,
    led: bool,
}

/// A copy that was added to a version after its commit.
#[derive(Clone, Debug)]
struct Confirmed {
    name: Name,
    version: Version,
    digest: Digest,
    node: NodeId,
    copy: CopyId,
}

impl Oracle {
    /// Returns the sum of the clock jumps of machines while they were the leader.
    pub fn leaders_jumped(&self) -> Duration {
        self.jumped
    }

    /// Checks every machine. `elapsed` is the simulated time since the start of the run.
    pub(super) fn check(
        &mut self,
        machines: &[Rc<Machine>],
        objects: &Store,
        elapsed: Duration,
    ) -> anyhow::Result<()> {
        for machine in machines {
            self.check_vote(machine)?;
            if let Some(term) = machine.leads() {
                let leader = self.leaders.entry(term).or_insert_with(|| machine.name.clone());
                ensure!(*leader == machine.name, "{leader} and {} are both leader in term {term}", machine.name);
            }
            if let Some(view) = machine.take_final_view() {
                let seen = self.shown.remove(&machine.name);
                self.check_view(machines, machine, &view, seen)?;
            }
            let Some(revision) = machine.revision() else {
                self.shown.remove(&machine.name);
                continue;
            };
            // A restarted node resumes from its snapshot.
            let seen = self.shown.get(&machine.name);
            if seen.map(|seen| seen.revision) != Some(revision)
                && let Some(view) = machine.view()
            {
                let seen = self.shown.insert(machine.name.clone(), view.state.clone());
                self.check_view(machines, machine, &view, seen)?;
            }
        }
        self.check_time(machines, elapsed)?;
        self.check_objects(objects)?;
        self.check_new_versions(machines)
    }

    fn check_view(
        &mut self,
        machines: &[Rc<Machine>],
        machine: &Machine,
        view: &View,
        seen: Option<State>,
    ) -> anyhow::Result<()> {
        let state = &view.state;
        let revision = state.revision;
        self.clusters.extend(state.cluster.map(|cluster| (machine.incarnation(), cluster)));
        let was = seen.as_ref().map(|seen| seen.revision);
        ensure!(was <= Some(revision), "{} went back from revision {was:?} to {revision}", machine.name);
        let (level, supports) = (state.level, machine.supports());
        ensure!(
            level <= supports,
            "R18: {} supports only level {supports}, but its cluster is at level {level}",
            machine.name
        );
        self.follow(machines, machine, view)?;
        if let Some(was) = was {
            self.check_events(machine, view, was)?;
        }
        let is_due = was.is_none_or(|was| was / FULL_CHECK_EVERY != revision / FULL_CHECK_EVERY);
        if let Some(known) = self.course.at(revision).filter(|known| is_due && *known != state) {
            let what = difference(known, state);
            bail!("the state of {} at revision {revision} differs from the replayed log: {what}", machine.name);
        }
        let since = was.unwrap_or_else(|| self.chronicle.newest().min(revision));
        self.unchecked.extend(self.chronicle.take(&machine.node_name()?, view, since)?);
        self.ids.see(state.members.values().map(|member| (member.id, member.incarnation)));
        if let Some(wrong) = self.ids.violations().first() {
            bail!("{wrong}");
        }
        tracing::trace!(target: "cairn_sim::oracle", machine = %machine.name, revision, time = %state.time, "new state");
        Ok(())
    }

    fn check_vote(&mut self, machine: &Machine) -> anyhow::Result<()> {
        let Some(vote) = machine.vote() else { return Ok(()) };
        if let Some(before) = self.votes.insert(machine.incarnation(), vote) {
            // Votes for different nodes in the same term are incomparable, so they fail this check too.
            ensure!(vote >= before, "{} changed its vote from {before} to {vote}", machine.name);
        }
        Ok(())
    }

    /// Replays and checks, one by one, the entries that no node has applied before.
    fn follow(&mut self, machines: &[Rc<Machine>], machine: &Machine, view: &View) -> anyhow::Result<()> {
        while self.course.newest() < view.state.revision {
            let revision = self.course.newest() + 1;
            let Some(entry) = self.entry(machines, machine, view, revision) else {
                bail!(
                    "{} is at revision {}, but no log contains entry {revision}",
                    machine.name,
                    view.state.revision
                );
            };
            let (before, after) = self.course.follow(&entry);
            let given_up = deleted::given_up(&before, &after, |node, copy| self.is_damaged(machines, node, copy));
            let mut wrong = broken(&before, &after);
            wrong.extend(given_up);
            if let EntryPayload::Normal(app) = &entry.payload {
                let (command, level) = (&app.0.command, before.level);
                let (who, inner) = command.unwrapped();
                if let Command::Raise { level, .. } = inner {
                    let members = before.members.keys().filter_map(|id| self.machine_of(machines, *id));
                    if let Some(old) = members.into_iter().find(|machine| machine.supports() < *level) {
                        bail!("R18: the log raises the level to {level}, which {} does not support", old.name);
                    }
                }
                ensure!(command.level() <= level, "R18: {command:?} is in the log of a cluster at level {level}");
                wrong.extend(deleted::expired_receipts(&before, inner, &after));
                wrong.extend(owner::deposed(&before, inner, &after));
                wrong.extend(rights::exceeded(&before, who, inner, &after));
                wrong.extend(steered::violations(&before, inner, &after));
                self.chronicle.follow_steering(&before, inner, &after);
            }
            if revision.is_multiple_of(FULL_CHECK_EVERY) {
                wrong.extend(violations(&after));
            }
            if let Some(wrong) = wrong.first() {
                bail!("revision {revision} violates an invariant: {wrong}");
            }
            self.chronicle.follow(&before, &after);
            self.confirmed.extend(confirmed(&before, &after));
        }
        Ok(())
    }

    /// Finds an entry that a machine has applied. If the machine only has a snapshot of it, the entry comes from
    /// another machine that has applied it too or whose log reaches as far: logs that share an entry share all
    /// earlier ones.
    fn entry(&self, machines: &[Rc<Machine>], shows: &Machine, view: &View, revision: u64) -> Option<LogEntry> {
        let reaches_as_far = |other: &Machine| {
            let last = view.applied.and_then(|applied| other.log.entry(applied.index));
            last.is_some_and(|last| Some(last.log_id) == view.applied)
        };
        let agrees = |other: &&Rc<Machine>| {
            let cluster = self.clusters.get(&other.incarnation());
            cluster == view.state.cluster.as_ref() && (other.revision() >= Some(revision) || reaches_as_far(other))
        };
        let elsewhere = || machines.iter().filter(agrees).find_map(|other| other.log.entry(revision));
        shows.log.entry(revision).or_else(elsewhere)
    }

    /// R15: checks that a node's watchers receive exactly the events of the entries it has applied since revision
    /// `was`.
    fn check_events(&self, machine: &Machine, view: &View, was: u64) -> anyhow::Result<()> {
        let revision = view.state.revision;
        let Some(reported) = view.history.since(was + 1) else { return Ok(()) };
        let Some(changes) = self.course.changes(was, revision) else { return Ok(()) };
        let same = reported.flat_map(|entry| entry.iter()).eq(changes);
        ensure!(
            same,
            "the changes that {} reports after revision {was}, up to {revision}, differ from the log",
            machine.name
        );
        Ok(())
    }

    /// Whether a fault has damaged the copy or destroyed its machine.
    fn is_damaged(&self, machines: &[Rc<Machine>], node: NodeId, copy: CopyId) -> bool {
        self.machine_of(machines, node).is_none_or(|machine| machine.is_lost() || machine.is_damaged(copy))
    }

    /// Returns the machine that runs `node`, or `None` if its disks were replaced.
    fn machine_of<'a>(&self, machines: &'a [Rc<Machine>], node: NodeId) -> Option<&'a Rc<Machine>> {
        let node = self.chronicle.name_of(node)?;
        machines.iter().find(|machine| machine.node_name().is_ok_and(|name| name == *node))
    }

    /// R4: checks that log time never runs ahead of the time that has passed for the leaders. Leases rely on this.
    fn check_time(&mut self, machines: &[Rc<Machine>], elapsed: Duration) -> anyhow::Result<()> {
        for machine in machines {
            let clock = self.clocks.entry(machine.name.clone()).or_default();
            let jumped = machine.skew.jumped();
            let leads = machine.leads().is_some();
            if leads || clock.led {
                self.jumped += jumped.saturating_sub(clock.jumped);
            }
            *clock = Clock { jumped, led: leads };
        }
        let passed = elapsed + self.jumped + STEP_MAX;
        for (name, state) in &self.shown {
            let reported = Duration::from_millis(state.time.0);
            ensure!(reported <= passed, "log time on {name} is {reported:?}, but at most {passed:?} has passed");
        }
        Ok(())
    }

    /// E, for global storage: checks that nodes delete no referenced object, and that newly referenced objects exist.
    fn check_objects(&mut self, objects: &Store) -> anyhow::Result<()> {
        let Some(state) = self.shown.values().max_by_key(|state| state.revision) else { return Ok(()) };
        for key in objects.take_removed() {
            let Ok(Key::Object(stem, _)) = key.parse() else { continue };
            let counts = state
                .object_of(stem.segment, stem.version)
                .is_some_and(|known| (known.id, known.cluster) == (stem.object, stem.cluster));
            ensure!(!counts, "E: {key} was deleted from global storage while the cluster refers to it");
        }
        // A restarted node may publish the older state of its last snapshot.
        if state.revision <= self.checked_archives.0 {
            return Ok(());
        }
        let changed = self.checked_archives.1.diff(&state.archives).filter_map(|item| match item {
            DiffItem::Add(id, archive) | DiffItem::Update { new: (id, archive), .. } => Some((*id, &**archive)),
            DiffItem::Remove(..) => None,
        });
        let changed: Vec<(SegmentId, &Archive)> = changed.collect();
        let read = |key: &str| objects.bytes(key);
        let damaged = |key: &str| objects.is_damaged(key);
        let wrong = archived::violations(state, changed.iter().copied(), read, damaged);
        let falsely_lost = archived::falsely_lost(state, changed.iter().copied(), read, damaged);
        if let Some(wrong) = wrong.iter().chain(&falsely_lost).next() {
            bail!("{wrong}, since revision {}", state.revision);
        }
        self.checked_archives = (state.revision, state.archives.clone());
        Ok(())
    }

    /// D: checks that new copies are durable in the step in which the first node applies their commit or receipt.
    fn check_new_versions(&mut self, machines: &[Rc<Machine>]) -> anyhow::Result<()> {
        for (name, epoch, version) in std::mem::take(&mut self.unchecked) {
            let Some(record) = self.chronicle.version(&name, epoch, version) else { continue };
            let on_disk = |copy: &Copy| match self.machine_of(machines, copy.node) {
                Some(machine) if !machine.is_damaged(copy.id) => machine.disk.durable_digest(copy.id),
                // A fault has destroyed the copy since.
                _ => Some(record.digest),
            };
            // A rollback has its copies on the holders of the older version, among which the owner need not be.
            let wrong = match self.chronicle.is_rollback(&(name.clone(), epoch, version)) {
                true => durable::violations_since(&name, version, record, 0, on_disk),
                false => durable::violations(&name, version, record, 0, on_disk),
            };
            if let Some(wrong) = wrong.first() {
                bail!("{wrong}");
            }
        }
        for Confirmed { name, version, digest, node, copy } in std::mem::take(&mut self.confirmed) {
            let Some(machine) = self.machine_of(machines, node).filter(|machine| !machine.is_damaged(copy)) else {
                continue;
            };
            let durable = machine.disk.durable_digest(copy) == Some(digest);
            ensure!(
                durable,
                "D: the copy of version {version} of {name} on node {node} is referenced but not durable"
            );
        }
        Ok(())
    }
}

/// Returns the copies that became referenced between the two states, for versions that exist in both.
fn confirmed(before: &State, after: &State) -> Vec<Confirmed> {
    let mut new = Vec::new();
    for item in before.segments.diff(&after.segments) {
        let DiffItem::Update { old: (_, old), new: (_, segment) } = item else { continue };
        for (version, record) in &segment.versions {
            let Some(had) = old.versions.get(version) else { continue };
            for copy in record.durable().filter(|copy| !had.durable().any(|known| known.id == copy.id)) {
                let (name, digest) = (segment.name.clone(), record.digest);
                new.push(Confirmed { name, version: *version, digest, node: copy.node, copy: copy.id });
            }
        }
    }
    new
}

/// Describes the first difference between two unequal states.
fn difference(one: &State, other: &State) -> String {
    macro_rules! first {
        ($($part:ident)*) => {
            $(if one.$part != other.$part {
                let mut diff = one.$part.diff(&other.$part);
                return format!("{}: {:?}", stringify!($part), diff.next());
            })*
        };
    }
    first!(members down removed segments leases archives attributes tiers names epochs gone answers usage open);
    first!(safety_pins);
    if one.access != other.access {
        return format!("access: {:?} and {:?}", one.access, other.access);
    }
    format!("log time ({:?} and {:?}) or another field", one.time, other.time)
}
