//! Derives the state and the alarms of each application from the replicated state and the members' reports, without IO.
//!
//! Any local application can write a status file. A status therefore describes the command only if it comes from the
//! owner's node and names the current epoch. Every other agent counts as a standby.
//!
//! `exposure` bounds the work that a failure would lose. `warnings` finds the risks that raise no alarm.

mod exposure;
#[cfg(test)]
mod tests;
mod warnings;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::apps::{Alarm, AlarmKind, App, AppState, Exposure, Standby, Takeover, Unproven};
use cairn_client_protocol::status_file::{AgentStatus, Stage};
use cairn_client_views as views;
use cairn_store::application::{Application, FellBack};
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Epoch, Segment};
use cairn_store::steering::Rules;
use cairn_store::time::WallTime;

use crate::core::applications::{Assessment, Gaps, MemberReport, Proofs};

/// Time for which the last report of a member that does not reply is still used.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// Time for which an agent may be absent without an alarm. It covers a restart, and the node's next scan of its spool.
const ABSENCE_MAX: Duration = Duration::from_secs(5);
/// Time that a takeover, a move or a restart of the command may take without an alarm.
const TAKEOVER_MAX: Duration = Duration::from_secs(60);
/// Time for which a command may keep failing without an alarm, although it runs for moments.
const FAILING_MAX: Duration = Duration::from_secs(30);
/// Time for which the renewal of a lease proves that an agent runs, although its node finds no status file.
const RENEWAL_AGE_MAX: Duration = Duration::from_secs(30);
/// Time for which an agent may keep its lease without an alarm while its node is down.
const OWNER_DOWN_MAX: Duration = Duration::from_secs(30);
/// Time after which a maintenance raises an alarm.
const MAINTENANCE_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of standbys that an application lists.
const STANDBYS_MAX: usize = 16;

/// The inputs of an assessment.
pub(super) struct Judge<'a> {
    pub(super) state: &'a State,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) reports: &'a BTreeMap<NodeId, Arc<MemberReport>>,
    /// Whether `state` is up to date. Otherwise a missing agent may just be beyond a partition.
    pub(super) has_quorum: bool,
    /// Whether this node serves an agent with `--to` and `--standby`, and writes without conditions.
    pub(super) has_unfenced_store: bool,
    /// This node's monotonic clock.
    pub(super) now: Duration,
    pub(super) wall: WallTime,
}

/// A live agent.
#[derive(Clone, Copy)]
struct Agent<'a> {
    node: NodeId,
    /// The wall clock of its node.
    clock: WallTime,
    status: &'a AgentStatus,
}

impl Agent<'_> {
    /// Returns its takeover. The files of an unsaved mount have stayed on the former machine.
    fn takeover(&self) -> Option<Takeover> {
        let takeover = self.status.activity?.takeover?;
        let unknown = Takeover { lost_ms: None, unproven: Some(Unproven::UnsavedVolume), ..takeover };
        Some(if self.status.evidence.unsaved_volume.is_some() { unknown } else { takeover })
    }
}

/// The facts about one name.
struct Case<'a> {
    judge: &'a Judge<'a>,
    name: &'a Name,
    agents: &'a [Agent<'a>],
    segment: Option<&'a Segment>,
    /// `None` if the name has had only agents of 0.2.0.
    record: Option<&'a Application>,
    rules: Option<&'a Rules>,
}

impl Judge<'_> {
    /// Judges all applications. `before` is the previous assessment.
    pub(super) fn assess(&self, before: &Assessment) -> Assessment {
        let records = &self.state.applications;
        let mut agents: BTreeMap<&Name, Vec<Agent<'_>>> = BTreeMap::new();
        for (node, report) in self.executors().filter_map(|node| Some((node, self.report_of(node)?))) {
            for status in &report.agents {
                agents.entry(&status.name).or_default().push(Agent { node, clock: report.clock, status });
            }
            let with_files = report.moved_aside.keys().filter_map(|name| self.state.by_name(name));
            for segment in with_files.filter(|segment| records.contains_key(&segment.id)) {
                agents.entry(&segment.name).or_default();
            }
        }
        let with_surplus = self.reports.values().flat_map(|report| report.surplus.keys());
        for segment in with_surplus.filter_map(|id| self.state.segments.get(id)) {
            agents.entry(&segment.name).or_default();
        }
        let active = records
            .iter()
            .filter(|(_, record)| !record.is_stopped || !record.agents.is_empty() || record.fell_back.is_some());
        for segment in active.filter_map(|(id, _)| self.state.segments.get(id)) {
            agents.entry(&segment.name).or_default();
        }
        let mut all = Assessment {
            at: Some(self.now),
            had_quorum: self.has_quorum,
            down: self.state.down.keys().copied().collect(),
            reports: self.reports.clone(),
            inactive: records.len(),
            ..Assessment::default()
        };
        for (name, agents) in &agents {
            let case = self.case(name, agents);
            let mut app = case.describe();
            if case.owning_agent().is_none() {
                // A takeover compares the standbys with the owner that is gone.
                app.release = before.active.get(*name).and_then(|app| app.release.clone());
            }
            let mut gaps = Gaps::default();
            if let Some(segment) = case.record.and(case.segment) {
                gaps = case.gaps(&app, before.gaps.get(&segment.id).copied().unwrap_or_default());
                all.gaps.insert(segment.id, gaps);
                all.inactive -= 1;
            }
            if let Some(segment) = case.segment {
                let proofs = exposure::proofs(&case, segment, before.proofs.get(&segment.id));
                app.exposure = exposure::of(&case, segment, &app, &proofs);
                all.proofs.insert(segment.id, proofs);
            }
            app.alarms = case.alarms(&app, gaps, before.active.get(*name));
            app.warnings = warnings::of(&case, &app, gaps);
            all.active.insert(app.name.clone(), app);
        }
        all
    }

    /// Describes an application that is not among [`Assessment::active`].
    pub(super) fn without_agents(&self, name: &Name) -> App {
        let case = self.case(name, &[]);
        let app = case.describe();
        let exposure = case.segment.map(|segment| exposure::of(&case, segment, &app, &Proofs::default()));
        App { exposure: exposure.unwrap_or_default(), ..app }
    }

    /// Returns a member's report, unless it is stale.
    pub(super) fn report_of(&self, node: NodeId) -> Option<&MemberReport> {
        self.reports.get(&node).map(Arc::as_ref).filter(|report| {
            self.now.saturating_sub(report.requested) <= REPORT_AGE_MAX
                && (self.state.is_up(node) || !self.has_quorum)
        })
    }

    /// Returns whether two members are the same, advertise the same host, or share a kernel as containers do. The nodes
    /// of a trial cluster on loopback stand for different machines.
    fn share_machine(&self, one: NodeId, other: NodeId) -> bool {
        let host = |node| {
            let address = &self.state.members.get(&node)?.profile.rpc;
            let (host, _) = address.rsplit_once(':')?;
            let is_loopback =
                host == "localhost" || address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
            (!is_loopback).then_some(host)
        };
        let boot_id = |node| self.reports.get(&node)?.boot_id;
        let share_kernel = boot_id(one).is_some() && boot_id(one) == boot_id(other);
        one == other || host(one).zip(host(other)).is_some_and(|(first, second)| first == second || share_kernel)
    }

    fn executors(&self) -> impl Iterator<Item = NodeId> {
        self.state.members.values().filter(|member| member.profile.role == Role::Executor).map(|member| member.id)
    }

    fn case<'a>(&'a self, name: &'a Name, agents: &'a [Agent<'a>]) -> Case<'a> {
        let segment = self.state.by_name(name).map(Arc::as_ref);
        let record = segment.and_then(|segment| self.state.applications.get(&segment.id)).map(Arc::as_ref);
        let rules = segment.and_then(|segment| Some(&self.state.steering.get(&segment.id)?.rules));
        Case { judge: self, name, agents, segment, record, rules }
    }
}

impl Case<'_> {
    /// Returns the agent that holds the name. Of several candidates, the one with the oldest unsaved change counts.
    fn owning_agent(&self) -> Option<&Agent<'_>> {
        let owns = |agent: &&Agent<'_>| match (self.segment, agent.status.activity) {
            (_, Some(activity)) if activity.stage == Stage::Standby => false,
            (Some(segment), activity) => {
                segment.owner == Some(agent.node) && activity.is_none_or(|known| known.epoch == Some(segment.epoch))
            }
            // Under a cluster manager, the name is registered only with the first state.
            (None, activity) => activity.is_some() || agent.status.unsaved_since.is_some(),
        };
        self.agents.iter().filter(owns).max_by_key(|agent| agent.status.unsaved_for(agent.clock))
    }

    fn owner(&self) -> Option<NodeId> {
        self.segment.map_or_else(|| self.owning_agent().map(|agent| agent.node), |segment| segment.owner)
    }

    fn state(&self) -> AppState {
        let is_stopped = self.record.is_some_and(|record| record.is_stopped);
        match self.owning_agent().map(|agent| agent.status.activity.map(|activity| activity.stage)) {
            Some(None | Some(Stage::Running)) => AppState::Running,
            Some(Some(Stage::Starting | Stage::Standby)) => AppState::Starting,
            Some(Some(Stage::Stopping)) => AppState::Stopping,
            None if is_stopped && !self.awaits_takeover() => AppState::Stopped,
            None if self.may_run_unreported() => AppState::Unknown,
            None => AppState::Down,
        }
    }

    /// Returns whether a standby should follow an owner that was stopped, as by the shutdown of its machine.
    fn awaits_takeover(&self) -> bool {
        let is_managed = self.agents.iter().any(|agent| agent.status.activity.is_some_and(|known| known.is_managed));
        self.expected_standby().is_some() && !is_managed && !self.rules.is_some_and(|rules| rules.maintenance)
    }

    /// Returns whether the owner's agent exits or was demoted. Its own time-outs limit that stop.
    fn is_ending(&self) -> bool {
        let activity = self.owning_agent().and_then(|agent| agent.status.activity);
        let is_stopped = self.record.is_some_and(|record| record.is_stopped);
        activity.is_some_and(|known| known.stage == Stage::Stopping && (known.is_exiting || is_stopped))
    }

    fn may_run_unreported(&self) -> bool {
        let state = self.judge.state;
        let Some((segment, owner)) = self.segment.zip(self.owner()) else { return false };
        let is_silent = self.judge.report_of(owner).is_none();
        // A cluster manager's agent may own the name without a lease.
        let Some(lease) = state.lease(segment.id) else { return is_silent && state.is_up(owner) };
        let should_report = self.record.is_some_and(|record| record.agents.contains(&owner));
        is_silent || !should_report || lease.span.saturating_sub(lease.remaining(state.time)) <= RENEWAL_AGE_MAX
    }

    fn describe(&self) -> App {
        let state = self.state();
        let agent = self.owning_agent();
        let activity = agent.and_then(|agent| agent.status.activity);
        let running = activity.filter(|_| state == AppState::Running);
        let started = running.and_then(|activity| activity.started_at).zip(agent.map(|agent| agent.clock));
        let head = self.segment.and_then(|segment| segment.versions.get_key_value(&segment.head));
        let failing = self.record.filter(|record| !record.is_stopped).and_then(|record| record.failing.as_ref());
        let setup = agent.or(self.agents.first()).map(|agent| agent.status.setup.clone()).unwrap_or_default();
        App {
            name: self.name.clone(),
            state,
            node: self.owner().and_then(|node| self.judge.state.name_of(node).cloned()),
            epoch: self.segment.map(|segment| segment.epoch),
            head: head.map(|(version, _)| *version),
            saved: head.map(|(_, record)| record.created),
            since: started.map(|(at, clock)| at.min(clock)),
            running_for: started.map(|(at, clock)| between(at.0, clock.0)),
            health: running.and_then(|activity| activity.health),
            unsaved_for: agent.map(|agent| agent.status.unsaved_for(agent.clock)),
            pause: activity.and_then(|activity| activity.pause_ms).map(Duration::from_millis),
            failing_for: failing.map(|failing| failing.span),
            maintenance: self.rules.is_some_and(|rules| rules.maintenance),
            fell_back: self.record.and_then(|record| record.fell_back),
            standbys: self.standbys(),
            alarms: Vec::new(),
            exposure: Exposure::default(),
            warnings: Vec::new(),
            mode: setup.mode,
            addresses: setup.addresses,
            takeover: agent.and_then(Agent::takeover),
            awaited_node: self.awaited_node().cloned(),
            disruption: agent.and_then(|agent| agent.status.evidence.disruption.clone()),
            release: agent.and_then(|agent| agent.status.evidence.readiness.as_ref()?.release.clone()),
            notifier: self.notifier().cloned(),
        }
    }

    /// Chooses one agent with `--notify`. A machine without a link may not reach the receiver.
    fn notifier(&self) -> Option<&NodeName> {
        let has_obstacle =
            |agent: &Agent<'_>| agent.status.evidence.readiness.as_ref().is_some_and(|it| it.obstacle.is_some());
        let candidates = self.agents.iter().filter(|agent| agent.status.setup.notifies);
        self.judge.state.name_of(candidates.min_by_key(|agent| (has_obstacle(agent), agent.node))?.node)
    }

    /// While that node's agent owns the name, its failing saves are reported instead.
    fn awaited_node(&self) -> Option<&NodeName> {
        let state = self.judge.state;
        state.name_of(state.awaited_node(self.segment?.id).filter(|_| self.owning_agent().is_none())?)
    }

    fn standbys(&self) -> Vec<Standby> {
        let owner = self.owner();
        let mut nodes = BTreeSet::new();
        let others = self.agents.iter().filter(|agent| Some(agent.node) != owner && nodes.insert(agent.node));
        let mut standbys: Vec<Standby> = others.filter_map(|agent| self.standby(agent)).collect();
        standbys.sort_by_key(|standby| Reverse((standby.eligible, standby.version)));
        standbys.truncate(STANDBYS_MAX);
        standbys
    }

    fn standby(&self, agent: &Agent<'_>) -> Option<Standby> {
        let received = self.segment.zip(agent.status.activity.and_then(|activity| activity.received));
        let lag = received.map(|(segment, version)| {
            let next = segment.versions.range(version.next()..).next();
            next.map_or(Duration::ZERO, |(_, record)| between(record.created.0, self.judge.wall.0))
        });
        Some(Standby {
            node: self.judge.state.name_of(agent.node)?.clone(),
            eligible: self.is_eligible(agent.node)
                && agent.status.activity.is_none_or(|activity| !activity.is_stalled),
            version: received.map(|(segment, version)| version.min(segment.head)),
            behind: received.map(|(segment, version)| segment.head.0.saturating_sub(version.0)),
            lag,
            verification: agent.status.evidence.verification,
            readiness: agent.status.evidence.readiness.clone(),
            has_given_up: self.has_given_up(agent),
        })
    }

    /// A machine's failure counts until the application has served in a later epoch, on any machine.
    fn has_given_up(&self, agent: &Agent<'_>) -> bool {
        let record_of = |agent: &Agent<'_>| agent.status.evidence.readiness.as_ref().map(|it| it.track_record);
        // A mark may be left from before the name was removed.
        let is_past = |epoch: &Epoch| self.segment.is_some_and(|segment| *epoch <= segment.epoch);
        let served_in = self.agents.iter().filter_map(|agent| record_of(agent)?.served_in).filter(is_past).max();
        record_of(agent)
            .and_then(|record| record.gave_up_in)
            .filter(is_past)
            .is_some_and(|epoch| Some(epoch) >= served_in)
    }

    fn is_excluded(&self, node: NodeId) -> bool {
        self.rules
            .zip(self.judge.state.name_of(node))
            .is_some_and(|(rules, name)| rules.placement.never.contains(name))
    }

    fn is_eligible(&self, node: NodeId) -> bool {
        self.judge.state.members.get(&node).is_some_and(|member| !member.draining) && !self.is_excluded(node)
    }

    /// Returns the members on which an agent has started and was not stopped on purpose.
    fn recorded_nodes(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.record.into_iter().flat_map(|record| record.agents.iter().copied());
        nodes.filter(|node| self.judge.state.members.contains_key(node))
    }

    /// Returns a node that should have a standby.
    fn expected_standby(&self) -> Option<NodeId> {
        self.recorded_nodes().find(|node| Some(*node) != self.owner() && self.is_eligible(*node))
    }

    fn gaps(&self, app: &App, before: Gaps) -> Gaps {
        let may_run = matches!(app.state, AppState::Running | AppState::Unknown);
        let should_run = app.state != AppState::Stopped && !self.is_ending();
        // No takeover can begin without a quorum, but an election must not restart the time of an earlier gap.
        let is_timed = self.judge.has_quorum || before.command.is_some();
        let has_standby = app.standbys.iter().any(|standby| standby.eligible);
        let since = |lacks: bool, before: Option<Duration>| lacks.then_some(before.unwrap_or(self.judge.now));
        let is_cut_off = |owner| self.judge.state.is_up(owner) && self.judge.report_of(owner).is_none();
        let can_report = self.judge.has_quorum && self.judge.state.level >= Level::APPLICATIONS;
        Gaps {
            report: since(may_run && can_report && self.owner().is_some_and(is_cut_off), before.report),
            command: since(!may_run && should_run && is_timed, before.command),
            standby: since(may_run && !has_standby && self.expected_standby().is_some(), before.standby),
            version: since(app.head.is_none() && (may_run || before.version.is_some() && should_run), before.version),
        }
    }

    fn alarms(&self, app: &App, gaps: Gaps, before: Option<&App>) -> Vec<Alarm> {
        let stands = |kind| before.is_some_and(|app| app.alarms.iter().any(|alarm| alarm.kind == kind));
        let lasted = |since: Option<Duration>| self.judge.now.saturating_sub(since.unwrap_or(self.judge.now));
        let is_in_use =
            app.state != AppState::Stopped || !self.agents.is_empty() || self.expected_standby().is_some();
        let message = |kind| match kind {
            AlarmKind::RunsNowhere | AlarmKind::NoStandby if !self.judge.has_quorum => None,
            AlarmKind::Unplaceable | AlarmKind::LongMaintenance if !is_in_use => None,
            AlarmKind::RunsNowhere => self.runs_nowhere(app, lasted(gaps.command), stands(kind)),
            AlarmKind::NotSaved => self.not_saved(app),
            AlarmKind::FellBack => self.fell_back(),
            AlarmKind::NoStandby => self.no_standby(lasted(gaps.standby)),
            AlarmKind::Unplaceable => self.unplaceable(),
            AlarmKind::LongMaintenance => self.long_maintenance(),
        };
        AlarmKind::ALL.into_iter().filter_map(|kind| Some(Alarm { kind, message: message(kind)? })).collect()
    }

    fn runs_nowhere(&self, app: &App, gap: Duration, stands: bool) -> Option<String> {
        // An agent of 0.2.0 reports neither its health nor the end of the failures.
        let is_unreported = app.state == AppState::Unknown || (app.state == AppState::Running && app.since.is_none());
        // A new owner's status also arrives a moment after its claim.
        let failing = self.record.and_then(|record| record.failing.as_ref());
        let has_just_failed = failing.is_some_and(|failing| self.judge.state.time < failing.last.after(FAILING_MAX));
        let may_be_well = is_unreported && !has_just_failed;
        // The next start of a command that has just failed does not end the alarm.
        let is_failing = app.failing_for >= Some(FAILING_MAX) || (stands && has_just_failed);
        let keeps_failing = is_failing && !app.is_healthy() && !may_be_well;
        let has_candidate = self.agents.iter().any(|agent| self.is_eligible(agent.node));
        let why = match app.state {
            AppState::Down if gap >= ABSENCE_MAX && !has_candidate => match app.failing_for {
                Some(_) => "its command has failed, and no agent is left that could start it",
                None => "no agent is left that could start it",
            },
            _ if keeps_failing => "its command keeps failing",
            _ if gap < TAKEOVER_MAX => return None,
            AppState::Starting => "its agent has not started or resumed the command",
            AppState::Stopping => "its agent is still stopping the command or saving its state",
            _ if app.maintenance => "its maintenance prevents a takeover",
            _ => "no standby has taken over",
        };
        Some(format!("{} runs nowhere: {why}", self.name))
    }

    fn not_saved(&self, app: &App) -> Option<String> {
        let subject = format!("the state of {} on {}", self.name, app.node.as_ref()?);
        if app.state == AppState::Unknown && self.judge.state.down_for(self.owner()?) >= Some(OWNER_DOWN_MAX) {
            return Some(format!("{subject} has not been saved since that node went down"));
        }
        let status = self.owning_agent().filter(|agent| agent.status.is_overdue(agent.clock))?.status;
        let since = views::time(status.unsaved_since?)?;
        let since = since.split('.').next()?;
        let why = status.reason.as_deref().unwrap_or("no save has finished since then");
        Some(format!("{subject} has changed and has not been saved since {since}Z: {why}"))
    }

    fn fell_back(&self) -> Option<String> {
        let name = self.name;
        let step @ FellBack { from, to, .. } = self.record?.fell_back?;
        Some(if step.has_worked(self.segment?.head) {
            format!(
                "{name} went back from version {from} to the older version {to}; undo that with `cairn rollback {name} \
                 --version {from}`, or accept it with `cairn unpin {name} --version {from}`"
            )
        } else {
            format!("{name} has failed with version {from}, and no older version has worked yet; see its agent's log")
        })
    }

    fn no_standby(&self, gap: Duration) -> Option<String> {
        let node = self.judge.state.name_of(self.expected_standby().filter(|_| gap >= ABSENCE_MAX)?)?;
        Some(format!("{} has lost its last standby: no agent is ready on {node}", self.name))
    }

    fn unplaceable(&self) -> Option<String> {
        let mut nodes: Vec<NodeId> =
            self.recorded_nodes().chain(self.agents.iter().map(|agent| agent.node)).collect();
        // Without a record, an agent on a silent node would be overlooked.
        if nodes.is_empty() || self.record.is_none() {
            nodes.extend(self.judge.executors());
        }
        let name = self.name;
        (!nodes.is_empty() && nodes.iter().all(|node| self.is_excluded(*node))).then(|| {
            format!(
                "the placement of {name} excludes every node that could run it; change it with `cairn place {name}`"
            )
        })
    }

    fn long_maintenance(&self) -> Option<String> {
        let name = self.name;
        let span = between(self.record?.maintenance_since?.0, self.judge.state.time.0);
        let hours = span.as_secs() / 3600;
        (span >= MAINTENANCE_MAX).then(|| {
            format!("{name} has been in maintenance for {hours} h and cannot fail over; end that with `cairn maintenance {name} --end`")
        })
    }
}

/// Returns the time between two readings of a clock in milliseconds, or zero if they are out of order.
fn between(earlier: u64, later: u64) -> Duration {
    Duration::from_millis(later.saturating_sub(earlier))
}
