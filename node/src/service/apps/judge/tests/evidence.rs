//! The ages and the warnings.

use cairn_client_protocol::api::apps::WarningKind::{
    self, Bypass, FragileQuorum, MovedAside, NoVersion, RarelySyncs, SettingsDiffer, Unfenced, UnsavedVolume,
};
use cairn_client_protocol::status_file::Evidence;
use cairn_store::archive::{Object, Reach};
use cairn_store::id::{ClusterId, CopyId, TierId};
use cairn_store::level::Level;

use super::*;

const TIER: TierId = TierId(Uuid::nil());

impl Scene {
    fn evidence(&mut self, node: u64) -> &mut Evidence {
        &mut self.agents.get_mut(&node).unwrap().evidence
    }

    fn segment(&mut self) -> &mut Segment {
        Arc::make_mut(self.state.segments.get_mut(&ID).unwrap())
    }

    /// Adds a version on `holders`, whose save began 3 s ago.
    fn save(&mut self, version: u64, holders: &[u64]) {
        let copies: Vec<_> = holders.iter().map(|node| (*node, CopyState::Durable)).collect();
        self.segment().versions.insert(Version(version), segment(1, 100, &copies).1.versions[&Version(1)].clone());
        self.segment().head = Version(version);
        self.evidence(1).proof = Some((Version(version), WallTime(CLOCK.0 - 3000)));
    }

    fn archive(&mut self, version: u64) {
        let object = Object {
            id: CopyId(Uuid::nil()),
            tier: TIER,
            cluster: ClusterId(Uuid::nil()),
            published: true,
            state: CopyState::Durable,
        };
        self.state.tiers.insert(NodeId(1), Reach::Up(TIER));
        Arc::make_mut(self.state.archives.entry(ID).or_default()).objects.insert(Version(version), object);
    }

    /// Lets n1 and n2 advertise the same host.
    fn colocate(&mut self, host: &str) {
        for node in [1, 2] {
            Arc::make_mut(self.state.members.get_mut(&NodeId(node)).unwrap()).profile.rpc = format!("{host}:{node}");
        }
    }

    /// Asserts the warnings after `seconds`, and how many of them fail health.
    #[track_caller]
    fn check_warnings(&self, seconds: u64, expected: &[WarningKind], failing: usize) {
        let assessment = self.after(seconds);
        let warnings = assessment.active.values().flat_map(|app| &app.warnings);
        assert_eq!(warnings.map(|warning| warning.kind).collect::<Vec<_>>(), expected);
        assert_eq!(reasons(&assessment, true).len(), failing);
        assert_eq!(crate::service::apps::warnings(&assessment, true).len(), expected.len() - failing);
    }
}

/// Returns the unsaved, unreplicated and unarchived seconds.
fn ages(assessment: &Assessment) -> [Option<u64>; 3] {
    let Exposure { unsaved, unreplicated, unarchived } = assessment.active.values().next().unwrap().exposure;
    [unsaved, unreplicated, unarchived].map(|age| Some(age?.as_secs()))
}

#[test]
fn each_age_counts_from_the_proof_of_the_newest_version_in_that_place() {
    let mut scene = Scene::new();
    scene.save(1, &[1, 2]);
    let first = scene.after(0);
    assert_eq!(ages(&first), [Some(3), Some(3), None]);
    scene.save(2, &[1, 2]);
    let second = scene.assess(10, &first);
    scene.save(3, &[1]);
    scene.archive(1);
    let third = scene.assess(30, &second);
    assert_eq!(ages(&third), [Some(3), Some(23), Some(33)]);
    assert_eq!(ages(&scene.after(30)), [Some(3), None, None], "a restarted node has no earlier proofs");

    scene.save(4, &[1, 2]);
    scene.segment().versions.retain(|version, _| version.0 == 4);
    assert_eq!(scene.assess(40, &third).proofs[&ID].ages.len(), 1);
}

#[test]
fn stopped_application_shows_whether_its_last_save_is_archived() {
    let mut scene = Scene::new();
    scene.save(1, &[1, 2]);
    scene.save(2, &[1, 2]);
    scene.agents.clear();
    scene.state.leases.clear();
    scene.segment().owner = None;
    scene.record().is_stopped = true;
    Arc::make_mut(scene.state.steering.entry(ID).or_default()).rules.maintenance = true;
    let millis = |scene: &Scene| Some(scene.after(0).active.into_values().next()?.exposure.unarchived?.as_millis());
    assert_eq!(millis(&scene), None);
    scene.archive(1);
    assert_eq!(millis(&scene), Some(300));
    scene.archive(2);
    assert_eq!(millis(&scene), Some(0));
    scene.segment().owner = Some(NodeId(1));
    assert_eq!(millis(&scene), None, "the agent has died before its last save");
    scene.segment().owner = None;
    Arc::make_mut(scene.state.members.get_mut(&NodeId(1)).unwrap()).draining = true;
    assert_eq!(millis(&scene), None, "its node is drained");
}

#[test]
fn copy_on_a_down_node_or_on_the_same_machine_is_no_replica() {
    let causes: [fn(&mut Scene); 2] =
        [|scene| scene.state.members.extend([member(2, false)]), |scene| scene.colocate("host")];
    for cause in causes {
        let mut scene = Scene::new();
        scene.save(1, &[1, 2]);
        cause(&mut scene);
        assert_eq!(ages(&scene.after(0)), [Some(3), Some(LOG_TIME.0 / 1000), None]);
    }
}

#[test]
fn ages_are_unknown_without_a_valid_proof() {
    let causes: [fn(&mut Scene); 4] = [
        |scene| scene.evidence(1).proof = None,
        |scene| scene.evidence(1).proof = Some((Version(1), WallTime(CLOCK.0 + 1))),
        |scene| scene.evidence(1).bypass = Some("db".into()),
        |scene| scene.silent = Some(1),
    ];
    for cause in causes {
        let mut scene = Scene::new();
        scene.save(1, &[1, 2]);
        scene.archive(1);
        let before = scene.after(0);
        cause(&mut scene);
        assert_eq!(ages(&scene.assess(1, &before)), [None; 3]);
    }
}

#[test]
fn ages_are_unknown_once_a_status_omits_an_earlier_save() {
    let mut scene = Scene::new();
    scene.save(2, &[1, 2]);
    scene.save(1, &[1, 2]);
    assert_eq!(ages(&scene.after(0)), [None; 3]);
    Arc::make_mut(scene.segment().versions.get_mut(&Version(2)).unwrap()).created = WallTime(CLOCK.0 + 1);
    assert_eq!(ages(&scene.after(0))[0], Some(3), "the status precedes version 2");
}

#[test]
fn missing_version_fails_health_only_once_the_first_save_is_overdue() {
    let mut scene = Scene::new();
    scene.segment().versions.clear();
    scene.state.level = Level::THIRD;
    scene.check_warnings(31, &[NoVersion], 0);
    scene.state.level = Level::NEWEST;
    scene.check_warnings(30, &[NoVersion], 0);
    scene.check_warnings(31, &[NoVersion], 1);
    let overdue = scene.after(31);
    scene.activity(1).stage = Stage::Starting;
    assert_eq!(reasons(&scene.assess(32, &overdue), true).len(), 1, "a restart of the command changes nothing");
    scene.check_warnings(31, &[], 0);
    scene.activity(1).stage = Stage::Running;
    for every in [Some(Duration::from_secs(200)), None] {
        scene.agents.get_mut(&1).unwrap().every = every;
        scene.check_warnings(600, &[NoVersion], 0);
    }
}

#[test]
fn of_the_agents_findings_only_a_bypass_at_the_owner_fails_health() {
    let mut scene = Scene::new();
    let all = Evidence {
        bypass: Some("db".into()),
        moved_aside: Some("/a".into()),
        rarely_syncs: true,
        unsaved_volume: Some("/b".into()),
        ..Evidence::default()
    };
    *scene.evidence(2) = all.clone();
    scene.check_warnings(0, &[MovedAside], 0);
    *scene.evidence(1) = all;
    scene.check_warnings(0, &[Bypass, UnsavedVolume, MovedAside, RarelySyncs], 1);
    assert!(format!("{:?}", scene.after(0).active).contains("/a on n1 and /a on n2"));
    assert_eq!(reasons(&scene.after(0), false), ["applications with the warning bypass: 1 in all"]);
}

#[test]
fn files_that_were_moved_aside_get_a_warning_without_an_agent() {
    let mut scene = Scene::without_owner();
    scene.record().is_stopped = true;
    scene.record().agents.clear();
    scene.agents.insert(2, AgentStatus::of_files("s1".parse().unwrap(), "/a".as_ref()));
    scene.check_warnings(0, &[MovedAside], 0);
    assert_eq!(scene.check(600, Stopped, &[]).standbys.len(), 0);
}

#[test]
fn containers_on_one_kernel_are_one_machine() {
    let mut scene = Scene::new();
    scene.colocate("pod");
    Arc::make_mut(scene.state.members.get_mut(&NodeId(2)).unwrap()).profile.rpc = "other-pod:1".into();
    scene.check_warnings(0, &[], 0);
    scene.kernels = [1, 1, 3];
    scene.check_warnings(0, &[FragileQuorum], 0);
    scene.colocate("127.0.0.1");
    scene.check_warnings(0, &[], 0);
}

#[test]
fn standby_gets_a_warning_if_the_quorum_depends_on_one_machine() {
    let causes: [fn(&mut Scene); 3] = [
        |scene| drop(scene.state.members.remove(&NodeId(3))),
        |scene| scene.state.members.extend([member(3, false)]),
        |scene| scene.colocate("host"),
    ];
    for cause in causes {
        let mut scene = Scene::new();
        scene.colocate("127.0.0.1");
        scene.check_warnings(0, &[], 0);
        cause(&mut scene);
        scene.check_warnings(0, &[FragileQuorum], 0);
        scene.agents.remove(&2);
        scene.check_warnings(0, &[], 0);
    }
}

#[test]
fn unfenced_containers_fail_health_only_beside_a_standby() {
    let mut scene = Scene::new();
    scene.state.level = Level::NEWEST;
    scene.agents.get_mut(&1).unwrap().setup.is_unfenced = true;
    scene.check_warnings(0, &[Unfenced], 1);
    scene.agents.remove(&2);
    scene.check_warnings(0, &[], 0);
}

#[test]
fn only_services_are_compared_for_their_settings() {
    let mut scene = Scene::new();
    scene.agents.get_mut(&1).unwrap().setup.checksum = Some(1);
    for (checksum, expected) in [(None, &[][..]), (Some(1), &[]), (Some(2), &[SettingsDiffer])] {
        scene.agents.get_mut(&2).unwrap().setup.checksum = checksum;
        scene.check_warnings(0, expected, 0);
    }
}
