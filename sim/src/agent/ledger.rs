//! Records what the agents of one name did and reported, and checks it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use cairn_client_agent::machine::{Exit, Held, Mark, Origin, Task};
use cairn_store::application::Application;
use cairn_store::digest::Digest;
use cairn_store::meta::{Change, State};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Segment, Version};
use cairn_store::steering;
use cairn_store::time::LogTime;

use super::content::Content;
use crate::cluster::Cluster;
use crate::invariants::bounded::{self, Bound};
use crate::invariants::continued::{self, Beginning};
use crate::invariants::synced::Fsync;
use crate::invariants::{steered, whole};

/// Most pins on a name: twelve by each of three agents. A former owner keeps its pins until the next has run steadily.
const PINS_MAX: u64 = 36;
/// Longest time for which two commands may run after a jump of the leader's clock: twice the longest lease.
const OVERLAP_MAX: Duration = Duration::from_secs(12);
/// Restarts that an agent needs to try its own state, the newest version, the previous one and a pinned one.
const RESTARTS_FOR_ALL: usize = 4;

/// Time for which a command must have failed before it gives up a version that has no half checkpoint.
const FAILING_MIN: Duration = Duration::from_secs(60);

/// The record of one name's agents, and the checks on it.
pub(super) struct Ledger {
    name: Name,
    cluster: Cluster,
    /// Every state that an agent has tried to save.
    contents: RefCell<BTreeMap<Digest, Content>>,
    /// The newest version that was reported as saved.
    reported: Cell<Option<Version>>,
    last: RefCell<Option<Last>>,
    /// The newest version with a complete state that was reported as saved.
    whole: Cell<Option<Version>>,
    /// Whether the agent of the last command exited without reporting a failure.
    ended_well: Cell<bool>,
    /// The last revision that was checked.
    seen: Cell<u64>,
    /// The revision at which the name was last removed.
    removed: Cell<u64>,
    /// Whether an agent has failed to write its mark.
    unmarked: Cell<bool>,
    /// The last writer according to each machine's mark. A command on a copy is the trial of an older version.
    held: RefCell<BTreeMap<String, Held>>,
    /// The machines on which the last write of the mark has failed.
    stale_marks: RefCell<BTreeSet<String>>,
    /// The machines on which a write of the mark has failed since their last command started.
    missed_marks: RefCell<BTreeSet<String>>,
    /// The sum of the leaders' clock jumps, and the time at which it last grew.
    leader_jump: Cell<(Duration, Option<Duration>)>,
    /// Whether a cut was reported as saved.
    had_cut: Cell<bool>,
    /// The revision at which each machine's last command started.
    started: RefCell<BTreeMap<String, u64>>,
    /// The same for the command that wrote each step.
    steps: RefCell<BTreeMap<u64, u64>>,
    /// The revision at which an agent last went back to an older version.
    went_back: Cell<u64>,
    /// The log time of the first failure of any command.
    first_failure: Cell<Option<LogTime>>,
    /// Number of rollbacks that were requested and not certainly refused.
    rollbacks: Cell<usize>,
    /// The tasks for which an agent has stopped its command and that are not checked yet.
    executed: RefCell<Vec<Executed>>,
    wrong: RefCell<Vec<String>>,
}

/// A task that an agent has begun.
struct Executed {
    at: Duration,
    machine: String,
    epoch: Epoch,
    task: Task,
}

/// The last command that ran on any machine.
struct Last {
    machine: String,
    epoch: Epoch,
    /// The complete state that the command left. `None` if it is still running, or if no later command has to
    /// continue from its state.
    left: Option<Vec<u64>>,
    /// Whether the agent has marked the command's state as outdated. The mark outlives a reboot.
    is_outdated: bool,
    /// For each command of this ownership, whether it started with a complete state.
    began: Vec<bool>,
}

impl Ledger {
    /// Creates an empty ledger for `name`.
    pub(super) fn new(cluster: &Cluster, name: Name) -> Self {
        Self {
            name,
            cluster: cluster.clone(),
            contents: RefCell::default(),
            reported: Cell::default(),
            last: RefCell::default(),
            whole: Cell::default(),
            ended_well: Cell::default(),
            seen: Cell::default(),
            removed: Cell::default(),
            unmarked: Cell::default(),
            held: RefCell::default(),
            stale_marks: RefCell::default(),
            missed_marks: RefCell::default(),
            leader_jump: Cell::default(),
            had_cut: Cell::default(),
            started: RefCell::default(),
            steps: RefCell::default(),
            went_back: Cell::default(),
            first_failure: Cell::default(),
            rollbacks: Cell::default(),
            executed: RefCell::default(),
            wrong: RefCell::default(),
        }
    }

    /// Returns the name that the agents run under.
    pub(super) fn name(&self) -> &Name {
        &self.name
    }

    /// Whether a version with a complete state was ever reported as saved.
    pub(super) fn had_whole(&self) -> bool {
        self.whole.get().is_some()
    }

    pub(super) fn had_cut(&self) -> bool {
        self.had_cut.get()
    }

    /// Reports the agents' violations, and checks the retained versions if the cluster's state has changed.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if let Some(wrong) = self.wrong.borrow().first() {
            bail!("{wrong}");
        }
        self.check_orders()?;
        let revision = self.cluster.machines().iter().filter_map(|machine| machine.revision()).max().unwrap_or(0);
        if revision <= self.seen.get() {
            return Ok(());
        }
        self.seen.set(revision);
        let versions = self.kept();
        if let Some(wrong) = self.whole.get().and_then(|known| whole::lost(&self.name, known, &versions)) {
            bail!("{wrong}");
        }
        let bound =
            Bound { node: self.name.as_str(), what: "pins", found: self.pinned().len() as u64, most: PINS_MAX };
        let wrong = bounded::violations([bound]);
        ensure!(wrong.is_empty(), "{wrong:?}");
        Ok(())
    }

    /// R20: checks that each task was accepted in the log first, and that no refused rollback has happened.
    fn check_orders(&self) -> anyhow::Result<()> {
        let (name, oracle) = (&self.name, self.cluster.oracle.borrow());
        // The oracle learns of an entry only at the end of the step in which it is applied.
        let known_until = self.cluster.moment().at.saturating_sub(self.cluster.spec.step * 2);
        let mut executed = self.executed.borrow_mut();
        for Executed { machine, epoch, task, .. } in executed.extract_if(.., |executed| executed.at < known_until) {
            let is_meant = |ordered: &steering::Task| match (ordered, task) {
                (steering::Task::Move(_), Task::HandOver) => true,
                (steering::Task::RollBack(ordered), Task::RollBack(version)) => *ordered == version,
                _ => false,
            };
            ensure!(
                oracle.chronicle.accepted(name, epoch).any(is_meant),
                "R20: {machine} stops {name} for {task:?} without having accepted that order in epoch {epoch}"
            );
        }
        let (done, allowed) = (oracle.chronicle.rollbacks(name).count(), self.rollbacks.get());
        ensure!(done <= allowed, "R20: {name} has {done} rollbacks, but all except {allowed} were refused");
        Ok(())
    }

    /// Returns false shortly after a jump of the leader's clock. Log time follows it, and ends a lease early (R5).
    pub(super) fn are_leases_exclusive(&self) -> bool {
        let (jumped, now) = (self.cluster.oracle.borrow().leaders_jumped(), self.cluster.moment().at);
        if self.leader_jump.get().0 < jumped {
            self.leader_jump.set((jumped, Some(now)));
        }
        self.leader_jump.get().1.is_none_or(|at| at + OVERLAP_MAX < now)
    }

    /// Returns the newest state of any node.
    pub(super) fn state(&self) -> Option<State> {
        let views = self.cluster.machines().iter().filter_map(|machine| machine.view());
        views.max_by_key(|view| view.state.revision).map(|view| view.state)
    }

    fn segment(&self) -> Option<Arc<Segment>> {
        self.state()?.by_name(&self.name).cloned()
    }

    pub(super) fn application(&self) -> Option<Arc<Application>> {
        self.state()?.applications.get(&self.segment()?.id).cloned()
    }

    /// Returns the newest version without the label of half a checkpoint.
    pub(super) fn newest_closed(&self) -> Option<Version> {
        let (state, segment) = (self.state()?, self.segment()?);
        let is_half = |version| state.labels_of(segment.id, version).is_some_and(|all| Origin::of(all).may_be_half());
        segment.versions.keys().copied().rfind(|version| !is_half(*version))
    }

    /// Records that a command has failed.
    pub(super) fn failed(&self) {
        self.first_failure.set(self.first_failure.get().or(Some(self.state().unwrap_or_default().time)));
    }

    /// R22: checks that an agent which goes back to `older` skips only half checkpoints, or has waited for a minute.
    pub(super) fn abandons(&self, machine: &str, older: Version) {
        let since = self.first_failure.get().zip(self.state());
        let is_early = since.is_some_and(|(since, state)| state.time < since.after(FAILING_MIN));
        if is_early && self.newest_closed() > Some(older) {
            self.add_violation(format!("R22: {machine} goes back to version {older} within a minute of a failure"));
        }
    }

    /// Returns each retained version and whether its state is complete.
    pub(super) fn kept(&self) -> Vec<(Version, bool)> {
        let Some(segment) = self.segment() else { return Vec::new() };
        let contents = self.contents.borrow();
        let is_whole = |digest| contents.get(digest).is_some_and(|content: &Content| content.whole);
        segment.versions.iter().map(|(version, record)| (*version, is_whole(&record.digest))).collect()
    }

    /// Returns the steps of the state with this digest, if one of these agents has staged it.
    pub(super) fn steps_of(&self, digest: Digest) -> Option<Vec<u64>> {
        self.contents.borrow().get(&digest).map(|content| content.steps.clone())
    }

    fn pinned(&self) -> Vec<Version> {
        let Some(segment) = self.segment() else { return Vec::new() };
        segment.versions.iter().filter(|(_, record)| record.pinned).map(|(version, _)| *version).collect()
    }

    /// Records that the name is being removed. The next registration counts its versions from 1.
    pub(super) fn removed(&self) {
        self.removed.set(self.cluster.moment().revision);
        self.reported.take();
        self.whole.take();
    }

    /// Returns the steps of every committed version of the last registration, starting at `from`.
    pub(super) fn committed_since(&self, from: Version) -> Vec<(Version, Vec<u64>)> {
        let (oracle, contents) = (self.cluster.oracle.borrow(), self.contents.borrow());
        let events = oracle.chronicle.events().filter(|event| event.revision > self.removed.get());
        let versions = events.filter(|event| event.change == Change::Version && event.name == self.name);
        let steps = versions.filter_map(|event| {
            let version = event.version.filter(|version| *version >= from)?;
            let record = oracle.chronicle.version(&self.name, event.epoch, version)?;
            Some((version, contents.get(&record.digest)?.steps.clone()))
        });
        steps.collect()
    }

    /// Returns the node that owned the name in this epoch.
    pub(super) fn owner_in(&self, epoch: Epoch) -> Option<NodeName> {
        let oracle = self.cluster.oracle.borrow();
        let mut events = oracle.chronicle.events().filter(|event| event.name == self.name && event.epoch == epoch);
        events.find_map(|event| oracle.chronicle.name_of(event.owner?).cloned())
    }

    /// Whether the name has had another owner since this epoch.
    fn was_taken_over(&self, after: Epoch) -> bool {
        let (node, oracle) = (self.owner_in(after), self.cluster.oracle.borrow());
        let mut owners = oracle.chronicle.events().filter(|event| event.name == self.name && event.epoch > after);
        owners.any(|event| event.owner.is_some_and(|owner| oracle.chronicle.name_of(owner) != node.as_ref()))
    }

    /// Returns the revision and the steps of the last rollback.
    fn last_rollback(&self) -> Option<(u64, Vec<u64>)> {
        let (revision, digest) = self.cluster.oracle.borrow().chronicle.rollbacks(&self.name).last()?;
        Some((revision, self.contents.borrow().get(&digest)?.steps.clone()))
    }

    /// Returns the fsyncs of the commands that have started since the last rollback.
    pub(super) fn since_rollback(&self, fsyncs: &[Fsync]) -> Vec<Fsync> {
        let (rollback, steps) = (self.last_rollback().map(|(revision, _)| revision), self.steps.borrow());
        fsyncs.iter().copied().filter(|(step, _)| steps.get(step).copied() >= rollback).collect()
    }

    /// Whether a rollback has discarded the state of the machine's last command.
    fn was_rolled_back(&self, machine: &str) -> bool {
        self.last_rollback().is_some_and(|(revision, _)| self.started.borrow().get(machine) < Some(&revision))
    }

    pub(super) fn rollback_requested(&self) {
        self.rollbacks.set(self.rollbacks.get() + 1);
    }

    pub(super) fn rollback_refused(&self) {
        self.rollbacks.set(self.rollbacks.get() - 1);
    }

    /// Records that an agent begins an operator's task.
    pub(super) fn executes(&self, machine: &str, task: Task, epoch: Epoch) {
        let at = self.cluster.moment().at;
        if task != Task::Evacuate {
            self.executed.borrow_mut().push(Executed { at, machine: machine.into(), epoch, task });
        }
    }

    /// R20: checks that an agent which is about to hand the name over has saved the state with this digest.
    pub(super) fn hands_over(&self, machine: &str, epoch: Epoch, state: Option<Digest>) {
        // A suspended agent may read the confirmation after the next owner has saved.
        let oracle = self.cluster.oracle.borrow();
        let events = oracle.chronicle.events().filter(|event| event.name == self.name && event.epoch <= epoch);
        let newest = events.filter(|event| event.change == Change::Version).last();
        let newest = newest.and_then(|event| oracle.chronicle.version(&self.name, event.epoch, event.version?));
        let newest = newest.map(|record| record.digest);
        if state.is_some() && state != newest {
            self.add_violation(format!("R20: {machine} hands {} over without its last state", self.name));
        }
    }

    /// Records a step that the machine's command writes.
    pub(super) fn wrote(&self, machine: &str, step: u64) {
        self.steps.borrow_mut().extend(self.started.borrow().get(machine).map(|started| (step, *started)));
    }

    /// Records a violation by an agent.
    pub(super) fn add_violation(&self, wrong: String) {
        self.wrong.borrow_mut().push(wrong);
    }

    /// Records a state that an agent is about to save.
    pub(super) fn staged(&self, digest: Digest, content: Content) {
        self.contents.borrow_mut().insert(digest, content);
    }

    /// Records that an agent reported `version` as saved. If the state `was_open`, the agent cannot know whether it is
    /// complete.
    pub(super) fn reported(&self, version: Option<Version>, was_open: bool) {
        self.reported.set(version);
        if self.segment().is_some_and(|segment| Origin::of(&segment.labels).cut_after().is_some()) {
            self.had_cut.set(true);
        }
        let versions = self.kept();
        if !was_open && versions.iter().any(|(kept, whole)| Some(*kept) == version && *whole) {
            self.whole.set(version);
        }
    }

    /// Records and checks the start of a command.
    pub(super) fn began(&self, machine: &str, epoch: Epoch, found: &Content) {
        let saved = self.reported.get().map(|from| self.committed_since(from)).unwrap_or_default();
        let saved: Vec<_> = saved.iter().map(|(version, steps)| (*version, steps.as_slice())).collect();
        let mut last = self.last.borrow_mut();
        let left = last.as_ref().filter(|last| {
            let is_superseded = || self.was_taken_over(last.epoch) || self.was_rolled_back(machine);
            last.epoch != epoch && last.machine == machine && !is_superseded()
        });
        let left = left.and_then(|last| last.left.as_deref());
        let beginning = Beginning { node: machine, found: &found.steps, saved: &saved, left };
        let mut wrong = continued::violations(&self.name, &beginning);
        // An agent that goes back, or lacks its mark, may return to a state from before the rollback.
        if self.missed_marks.borrow_mut().remove(machine) {
            self.went_back.set(self.cluster.moment().revision);
            self.missed_marks.borrow_mut().extend(self.stale_marks.borrow().get(machine).cloned());
        }
        let rollback = self.last_rollback().filter(|(at, _)| self.went_back.get() < *at);
        wrong.extend(rollback.and_then(|(revision, kept)| {
            let is_older = |step| self.steps.borrow().get(&step).is_none_or(|started| *started < revision);
            steered::discarded(&self.name, machine, &found.steps, &kept, is_older)
        }));
        if self.are_leases_exclusive() {
            self.wrong.borrow_mut().extend(wrong);
        }
        self.started.borrow_mut().insert(machine.into(), self.cluster.moment().revision);
        tracing::info!(%epoch, steps = found.steps.len(), whole = found.whole, "command starting");
        let mut began = last.take().filter(|last| last.epoch == epoch).map(|last| last.began).unwrap_or_default();
        began.push(found.whole);
        *last = Some(Last { machine: machine.into(), epoch, left: None, is_outdated: false, began });
    }

    /// Records the state on a machine after its command has ended, or after a boot.
    pub(super) fn left(&self, machine: &str, left: Content) {
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.machine == machine) {
            let is_trial = self.held.borrow().get(machine) == Some(&Held::Copy);
            let is_excused = last.is_outdated || is_trial || self.stale_marks.borrow().contains(machine);
            last.left = (left.whole && !is_excused).then_some(left.steps);
        }
    }

    /// Records a write of the mark. After a failed one, the next agent cannot know where the state came from.
    pub(super) fn marked(&self, machine: &str, mark: &Mark, is_written: bool) {
        self.held.borrow_mut().insert(machine.into(), mark.held);
        if is_written {
            self.stale_marks.borrow_mut().remove(machine);
            return;
        }
        self.stale_marks.borrow_mut().insert(machine.into());
        self.missed_marks.borrow_mut().insert(machine.into());
        self.unmarked.set(true);
        self.excuse(machine);
    }

    /// Records that an agent moved its command's state aside and rolled back to `version`.
    pub(super) fn went_back(&self, machine: &str, version: Version) {
        self.excuse(machine);
        self.went_back.set(self.cluster.moment().revision);
        for known in [&self.reported, &self.whole] {
            known.set(known.get().min(Some(version)));
        }
    }

    /// Records that an agent gives up its command's state, before it knows whether the rollback will happen.
    pub(super) fn outdated(&self, machine: &str) {
        self.excuse(machine);
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.machine == machine) {
            last.is_outdated = true;
        }
    }

    /// Records that no later command has to continue from the state on this machine.
    fn excuse(&self, machine: &str) {
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.machine == machine) {
            last.left = None;
        }
    }

    /// Records that an agent could not roll back to an older version.
    pub(super) fn stayed(&self, machine: &str) {
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.machine == machine) {
            last.began.clear();
        }
    }

    /// Runs the final checks. The state that the last command left must be the newest version, unless its agent
    /// reported a failure. Every pin must be known to an agent that will remove it.
    pub(super) fn check_end(&self, marks: impl Iterator<Item = Mark>) -> anyhow::Result<()> {
        self.check()?;
        let recorded = self.application().map(|application| application.pins.clone()).unwrap_or_default();
        let known: BTreeSet<Version> = marks.flat_map(|mark| mark.pins).chain(recorded).collect();
        let unknown: Vec<Version> = self.pinned().into_iter().filter(|version| !known.contains(version)).collect();
        ensure!(
            unknown.is_empty() || self.unmarked.get(),
            "J: the pins on versions {unknown:?} are not known to any agent"
        );
        if !self.ended_well.get() {
            return Ok(());
        }
        let newest = self.committed_since(Version::NONE).pop();
        let last = self.last.borrow();
        let left =
            last.as_ref().filter(|last| !self.was_rolled_back(&last.machine)).and_then(|last| last.left.as_ref());
        let saved = newest.as_ref().map(|(_, steps)| steps);
        // An application that exits in the middle of a step leaves a torn state.
        ensure!(left.is_none() || left == saved, "J: the last state of {} was not saved", self.name);
        Ok(())
    }

    /// Records that an agent has exited on its own.
    pub(super) fn exited(&self, machine: &str, restarts: u32, exit: &Exit) {
        let last = self.last.borrow();
        let Some(last) = last.as_ref().filter(|last| last.machine == machine) else { return };
        if *exit == Exit::NodeReplaced {
            // A standby's exit says nothing about the last command.
            return;
        }
        self.ended_well.set(*exit == Exit::Done);
        let restarts = restarts as usize;
        if matches!(exit, Exit::Failed { .. }) && restarts >= RESTARTS_FOR_ALL && last.began.len() > restarts {
            // Older versions are tried only after a minute of failures.
            let versions: Vec<_> =
                self.kept().into_iter().filter(|(kept, _)| Some(*kept) == self.newest_closed()).collect();
            let wrong = whole::given_up(&self.name, machine, &last.began, &versions);
            self.wrong.borrow_mut().extend(wrong);
        }
    }
}
