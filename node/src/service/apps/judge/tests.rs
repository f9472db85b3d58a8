mod evidence;
mod serving;

use cairn_client_protocol::api::apps::AlarmKind::{LongMaintenance, NoStandby, NotSaved, RunsNowhere, Unplaceable};
use cairn_client_protocol::api::apps::AppState::{Down, Running, Starting, Stopped, Stopping, Unknown};
use cairn_client_protocol::api::apps::Check;
use cairn_client_protocol::status_file::Activity;
use cairn_store::application::Failing;
use cairn_store::id::SegmentId;
use cairn_store::lease::Lease;
use cairn_store::segment::{CopyState, Version};
use cairn_store::time::LogTime;
use uuid::Uuid;

use super::*;
use crate::core::census::tests::{member, segment};
use crate::raft::rpc::MemberStatus;
use crate::service::apps::reasons;

const ID: SegmentId = SegmentId(Uuid::from_u128(1));
/// The clock of the members. That of the judging node is far behind it.
const CLOCK: WallTime = WallTime(9_000_000);
const LOG_TIME: LogTime = LogTime(7_200_000);

/// An application on n1 with a standby on n2, in a cluster of three.
struct Scene {
    state: State,
    agents: BTreeMap<u64, AgentStatus>,
    /// A member that has not replied for a minute.
    silent: Option<u64>,
    /// The boot ids of the three members.
    kernels: [u128; 3],
    has_quorum: bool,
}

fn agent(stage: Stage) -> AgentStatus {
    let epoch = (stage != Stage::Standby).then_some(Epoch(1));
    let activity = Activity {
        written_at: CLOCK,
        stage,
        epoch,
        started_at: Some(WallTime(CLOCK.0 - 2000)),
        ..Activity::default()
    };
    AgentStatus { activity: Some(activity), ..AgentStatus::new("s1".parse().unwrap(), Some(Duration::from_secs(1))) }
}

impl Scene {
    fn new() -> Self {
        let mut state = State::default();
        state.members.extend([1, 2, 3].map(|id| member(id, true)));
        state.time = LOG_TIME;
        state.segments.extend([segment(1, 100, &[(1, CopyState::Durable)])]);
        state.names.insert("s1".parse().unwrap(), ID);
        state.leases.insert(ID, Lease::given(LOG_TIME, Duration::from_secs(600)));
        let agents = [(1, agent(Stage::Running)), (2, agent(Stage::Standby))].into();
        let mut scene = Self { state, agents, silent: None, kernels: [1, 2, 3], has_quorum: true };
        scene.record().agents = [NodeId(1), NodeId(2)].into();
        scene
    }

    fn without_owner() -> Self {
        let mut scene = Self::new();
        scene.agents.remove(&1);
        scene.state.leases.clear();
        scene
    }

    fn record(&mut self) -> &mut Application {
        Arc::make_mut(self.state.applications.entry(ID).or_default())
    }

    fn activity(&mut self, node: u64) -> &mut Activity {
        self.agents.get_mut(&node).unwrap().activity.as_mut().unwrap()
    }

    fn exclude(&mut self, node: &str) {
        Arc::make_mut(self.state.steering.entry(ID).or_default()).rules.placement.never.insert(node.parse().unwrap());
    }

    fn assess(&self, seconds: u64, before: &Assessment) -> Assessment {
        let now = Duration::from_secs(60 + seconds);
        let report = |id| {
            let agents = self.agents.get(&id).iter().map(|agent| agent.to_json().unwrap()).collect();
            let status = MemberStatus { release: String::new(), free_bytes: None, clock: CLOCK, agents };
            let boot_id = Some(Uuid::from_u128(self.kernels[id as usize - 1]));
            MemberReport {
                boot_id,
                ..MemberReport::new(&status, if self.silent == Some(id) { Duration::ZERO } else { now })
            }
        };
        let reports = [1, 2, 3].map(|id| (NodeId(id), Arc::new(report(id)))).into();
        let voters = self.state.members.keys().copied().collect();
        Judge {
            state: &self.state,
            voters,
            reports: &reports,
            has_quorum: self.has_quorum,
            has_unfenced_store: false,
            now,
            wall: WallTime(400),
        }
        .assess(before)
    }

    fn after(&self, seconds: u64) -> Assessment {
        self.assess(seconds, &self.assess(0, &Assessment::default()))
    }

    /// Asserts the state and the alarms once the scene has lasted for `seconds`.
    #[track_caller]
    fn check(&self, seconds: u64, state: AppState, alarms: &[AlarmKind]) -> App {
        let app = self.after(seconds).active.into_values().next().unwrap();
        assert_eq!(
            (app.state, app.alarms.iter().map(|alarm| alarm.kind).collect::<Vec<_>>()),
            (state, alarms.to_vec())
        );
        app
    }
}

#[test]
fn running_application_shows_its_uptime_and_the_lag_of_its_standby() {
    let mut scene = Scene::new();
    for (received, behind, lag_ms) in [(0, 1, 300), (1, 0, 0), (u64::MAX, 0, 0)] {
        scene.activity(2).received = Some(Version(received));
        let app = scene.check(600, Running, &[]);
        assert_eq!(app.running_for, Some(Duration::from_secs(2)));
        assert_eq!(
            (app.standbys[0].behind, app.standbys[0].lag),
            (Some(behind), Some(Duration::from_millis(lag_ms)))
        );
    }
}

#[test]
fn takeover_raises_an_alarm_only_after_a_minute() {
    let mut scene = Scene::without_owner();
    scene.check(59, Down, &[]);
    scene.check(60, Down, &[RunsNowhere]);
    let recovered = Scene::new().assess(61, &scene.after(60));
    assert_eq!(reasons(&scene.assess(62, &recovered), true), [""; 0], "the next takeover has its own minute");
    scene.agents.insert(1, agent(Stage::Starting));
    scene.check(59, Starting, &[]);
    scene.check(60, Starting, &[RunsNowhere]);
}

#[test]
fn application_without_agents_runs_nowhere_unless_it_was_stopped() {
    let mut scene = Scene::without_owner();
    scene.agents.clear();
    scene.check(4, Down, &[]);
    assert_eq!(reasons(&scene.after(5), true), ["s1 runs nowhere: no agent is left that could start it"]);
    assert_eq!(reasons(&scene.after(5), false), ["applications that run nowhere: 1 in all"]);
    scene.record().is_stopped = true;
    scene.record().agents.clear();
    scene.record().maintenance_since = Some(LogTime(0));
    assert_eq!((scene.after(600).active.len(), scene.after(600).inactive), (0, 1));
    scene.record().fell_back = Some(FellBack { from: Version(2), to: Version(1), at: CLOCK, head: Version(2) });
    scene.check(0, Stopped, &[AlarmKind::FellBack]);
}

#[test]
fn stopped_owner_raises_an_alarm_only_if_a_standby_should_have_taken_over() {
    let intentions: [fn(&mut Scene); 2] = [
        |scene| scene.activity(2).is_managed = true,
        |scene| Arc::make_mut(scene.state.steering.entry(ID).or_default()).rules.maintenance = true,
    ];
    for intention in intentions {
        let mut scene = Scene { silent: Some(2), ..Scene::without_owner() };
        scene.record().is_stopped = true;
        scene.check(5, Down, &[RunsNowhere]);
        scene.silent = None;
        scene.check(60, Down, &[RunsNowhere]);
        intention(&mut scene);
        scene.check(600, Stopped, &[]);
    }
}

#[test]
fn slow_stop_raises_no_alarm_if_the_agent_exits() {
    let mut scene = Scene::new();
    scene.activity(1).stage = Stage::Stopping;
    scene.check(60, Stopping, &[RunsNowhere]);
    scene.activity(1).is_exiting = true;
    scene.check(600, Stopping, &[]);
}

#[test]
fn long_lease_does_not_hide_a_dead_agent() {
    let mut scene = Scene::new();
    scene.agents.remove(&1);
    scene.check(600, Unknown, &[]);
    scene.state.time = LOG_TIME.after(Duration::from_secs(31));
    scene.check(60, Down, &[RunsNowhere]);
}

#[test]
fn command_that_keeps_failing_runs_nowhere_until_it_is_healthy() {
    let mut scene = Scene::new();
    scene.record().failing = Some(Failing {
        span: FAILING_MAX,
        last: LOG_TIME,
        head: Version(1),
        nodes: [].into(),
        has_fallen_back: false,
    });
    scene.check(0, Running, &[RunsNowhere]);
    scene.activity(1).health = Some(Check::Passing);
    scene.check(0, Running, &[]);
    scene.silent = Some(1);
    scene.check(0, Unknown, &[RunsNowhere]);
    scene.record().failing.as_mut().unwrap().last.0 -= 30_000;
    scene.check(0, Unknown, &[]);
}

#[test]
fn alarm_about_a_failed_command_outlasts_its_next_start() {
    let mut scene = Scene::new();
    let failing =
        Failing { span: Duration::ZERO, last: LOG_TIME, head: Version(1), nodes: [].into(), has_fallen_back: false };
    scene.record().failing = Some(failing.clone());
    scene.check(0, Running, &[]);
    let mut abandoned = Scene::without_owner();
    abandoned.agents.clear();
    abandoned.record().failing = Some(failing);
    let alarmed = abandoned.after(5);
    assert_eq!(reasons(&scene.assess(6, &alarmed), true), ["s1 runs nowhere: its command keeps failing"]);
    scene.activity(1).health = Some(Check::Passing);
    assert_eq!(reasons(&scene.assess(6, &alarmed), true), [""; 0]);
}

#[test]
fn owner_needs_no_lease() {
    let mut scene = Scene::new();
    scene.state.leases.clear();
    scene.check(600, Running, &[]);
    scene.silent = Some(1);
    scene.check(600, Unknown, &[]);
}

#[test]
fn lost_standby_raises_an_alarm_unless_an_operator_gave_it_up() {
    let remedies: [fn(&mut Scene); 4] = [
        |scene| scene.record().agents = [NodeId(1)].into(),
        |scene| scene.exclude("n2"),
        |scene| drop(scene.state.members.remove(&NodeId(2))),
        |scene| drop(scene.agents.insert(3, agent(Stage::Standby))),
    ];
    for remedy in remedies {
        let mut scene = Scene { silent: Some(2), ..Scene::new() };
        scene.check(4, Running, &[]);
        scene.check(5, Running, &[NoStandby]);
        remedy(&mut scene);
        scene.check(600, Running, &[]);
    }
}

#[test]
fn standby_whose_loads_fail_counts_as_lost() {
    let mut scene = Scene::new();
    scene.activity(2).is_stalled = true;
    assert!(!scene.check(5, Running, &[NoStandby]).standbys[0].eligible);
}

#[test]
fn node_without_a_quorum_does_not_judge_missing_agents() {
    Scene { has_quorum: false, ..Scene::without_owner() }.check(600, Down, &[]);
    Scene { has_quorum: false, silent: Some(2), ..Scene::new() }.check(600, Running, &[]);
}

#[test]
fn election_does_not_end_an_alarm() {
    let scene = Scene::without_owner();
    let election = Scene { has_quorum: false, ..Scene::without_owner() }.assess(61, &scene.after(60));
    assert_eq!(reasons(&scene.assess(62, &election), true), ["s1 runs nowhere: no standby has taken over"]);
}

#[test]
fn status_from_another_node_or_epoch_does_not_describe_the_command() {
    let mut scene = Scene::without_owner();
    let forged = AgentStatus { unsaved_since: Some(WallTime(0)), ..agent(Stage::Running) };
    scene.agents.extend([(1, forged.clone()), (3, forged)]);
    scene.activity(1).epoch = Some(Epoch(7));
    scene.check(60, Down, &[RunsNowhere]);
}

#[test]
fn agents_of_0_2_0_are_known_by_their_status_files() {
    let mut scene = Scene::new();
    scene.state.applications.clear();
    scene.agents.values_mut().for_each(|agent| agent.activity = None);
    scene.agents.get_mut(&1).unwrap().unsaved_since = Some(WallTime(CLOCK.0 - 31_000));
    let app = scene.check(0, Running, &[NotSaved]);
    assert_eq!((app.since, app.standbys.len()), (None, 1));
    scene.agents.remove(&1);
    scene.state.leases.clear();
    scene.check(600, Down, &[]);
}

#[test]
fn application_whose_node_stays_down_is_not_saved() {
    let mut scene = Scene::new();
    scene.state.members.extend([member(1, false)]);
    scene.state.down.insert(NodeId(1), LOG_TIME);
    scene.check(0, Unknown, &[]);
    scene.state.time = LOG_TIME.after(OWNER_DOWN_MAX);
    scene.check(0, Unknown, &[NotSaved]);
}

#[test]
fn rules_that_prevent_every_takeover_raise_alarms() {
    let mut scene = Scene::new();
    scene.exclude("n1");
    scene.record().maintenance_since = Some(LogTime(LOG_TIME.0 - 3_599_000));
    scene.check(0, Running, &[]);
    scene.exclude("n2");
    scene.state.time = LOG_TIME.after(Duration::from_secs(1));
    scene.check(0, Running, &[Unplaceable, LongMaintenance]);
}

#[test]
fn health_names_three_applications_of_each_kind() {
    let mut assessment = Scene::without_owner().after(60);
    let app = assessment.active.values().next().unwrap().clone();
    assessment.active.extend(["a", "b", "c", "d"].map(|name| (name.parse().unwrap(), app.clone())));
    assert_eq!(reasons(&assessment, true)[3..], ["applications that run nowhere: 2 more"]);
}

#[test]
fn step_back_names_the_older_version_only_after_a_save() {
    let mut scene = Scene::new();
    scene.record().fell_back = Some(FellBack { from: Version(5), to: Version(4), at: CLOCK, head: Version(5) });
    for (head, text) in [(5, "no older version has worked yet"), (6, "to the older version 4")] {
        Arc::make_mut(scene.state.segments.get_mut(&ID).unwrap()).head = Version(head);
        assert!(scene.check(0, Running, &[AlarmKind::FellBack]).alarms[0].message.contains(text), "{text}");
    }
}
