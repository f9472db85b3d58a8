//! Disruptions, and the readiness of standbys.

use cairn_client_protocol::api::apps::WarningKind::{
    self, NotServing, ReleaseDiffers, StandbyNotReady, UnsavedVolume,
};
use cairn_client_protocol::api::apps::{Disruption, DisruptionKind, Readiness, TakeoverCause, TrackRecord};

use super::*;

impl Scene {
    fn status(&mut self, node: u64) -> &mut AgentStatus {
        self.agents.get_mut(&node).unwrap()
    }

    fn set_readiness(&mut self, node: u64, release: &str, obstacle: Option<&str>) {
        let readiness =
            Readiness { release: Some(release.into()), obstacle: obstacle.map(Into::into), ..Readiness::default() };
        self.status(node).evidence.readiness = Some(readiness);
    }

    /// Returns each warning after `seconds`, and whether it fails health.
    fn findings(&self, seconds: u64) -> Vec<(WarningKind, bool)> {
        let app = self.after(seconds).active.into_values().next().unwrap();
        app.warnings.iter().map(|warning| (warning.kind, warning.fails_health)).collect()
    }
}

#[test]
fn disruption_of_the_owner_fails_health() {
    let mut scene = Scene::new();
    scene.status(2).evidence.disruption = Some(Disruption::new(DisruptionKind::Link, "eth1 is down"));
    assert_eq!(scene.findings(0), []);
    scene.status(1).evidence.disruption = scene.status(2).evidence.disruption.clone();
    assert_eq!(reasons(&scene.after(0), true), ["s1 does not serve on n1: eth1 is down"]);
}

#[test]
fn owner_that_has_given_up_before_fails_health_until_its_check_passes() {
    let mut scene = Scene::new();
    scene.activity(1).health = Some(Check::Starting);
    assert_eq!(scene.findings(0), []);
    let track_record = TrackRecord { served_in: None, gave_up_in: Some(Epoch(1)) };
    scene.status(1).evidence.readiness = Some(Readiness { track_record, ..Readiness::default() });
    assert_eq!(scene.findings(0), [(NotServing, true)]);
    scene.activity(1).health = Some(Check::Passing);
    assert_eq!(scene.findings(0), []);
}

#[test]
fn owner_that_is_up_and_does_not_reply_fails_health_after_30_seconds() {
    let mut scene = Scene { silent: Some(1), ..Scene::new() };
    scene.state.level = Level::APPLICATIONS;
    assert_eq!([29, 30].map(|seconds| scene.findings(seconds)), [vec![], vec![(NotServing, true)]]);
    scene.has_quorum = false;
    assert_eq!(scene.findings(30), []);
}

#[test]
fn unready_standby_and_other_release_only_warn() {
    let mut scene = Scene::new();
    scene.set_readiness(1, "new", None);
    assert_eq!(scene.findings(0), [], "an older agent reports no release");
    scene.set_readiness(2, "old", Some("eth1 is down"));
    assert_eq!(scene.findings(60), [(StandbyNotReady, false), (ReleaseDiffers, false)]);
    scene.check(60, Running, &[]);
}

#[test]
fn standby_has_given_up_until_the_application_has_served_in_a_later_epoch() {
    let mut scene = Scene::new();
    Arc::make_mut(scene.state.segments.get_mut(&ID).unwrap()).epoch = Epoch(5);
    scene.activity(1).epoch = Some(Epoch(5));
    let has_given_up = |(served_in, gave_up_in): (Option<u64>, u64)| {
        let owner = TrackRecord { served_in: served_in.map(Epoch), gave_up_in: None };
        let standby = TrackRecord { served_in: Some(Epoch(3)), gave_up_in: Some(Epoch(gave_up_in)) };
        for (node, track_record) in [(1, owner), (2, standby)] {
            scene.status(node).evidence.readiness = Some(Readiness { track_record, ..Readiness::default() });
        }
        scene.check(0, Running, &[]).standbys[0].has_given_up
    };
    let cases = [(None, 3), (Some(2), 3), (Some(4), 3), (Some(9), 3), (None, 9)];
    assert_eq!(cases.map(has_given_up), [true, true, false, true, false]);
}

#[test]
fn release_of_a_lost_owner_is_remembered() {
    let mut scene = Scene::new();
    scene.set_readiness(1, "new", None);
    scene.set_readiness(2, "old", None);
    let before = scene.after(0);
    scene.agents.remove(&1);
    let app = scene.assess(10, &scene.assess(5, &before)).active.into_values().next().unwrap();
    assert!(app.has_other_release(&app.standbys[0]));
}

#[test]
fn takeover_beside_an_unsaved_mount_is_not_lossless() {
    let mut scene = Scene::new();
    scene.activity(1).takeover =
        Some(Takeover { cause: TakeoverCause::Expiry, length_ms: 1, lost_ms: Some(0), unproven: None });
    scene.status(1).evidence.unsaved_volume = Some("/srv/shop/data".into());
    let takeover = scene.check(0, Running, &[]).takeover.unwrap();
    assert_eq!((takeover.lost_ms, takeover.unproven), (None, Some(Unproven::UnsavedVolume)));
    assert_eq!(scene.findings(0), [(UnsavedVolume, false)]);
}

#[test]
fn notifier_is_the_first_agent_with_the_flag_and_a_link() {
    let mut scene = Scene::new();
    let notifier = |scene: &Scene| scene.check(0, Running, &[]).notifier.map(|node| node.to_string());
    assert_eq!(notifier(&scene), None);
    scene.agents.values_mut().for_each(|agent| agent.setup.notifies = true);
    assert_eq!(notifier(&scene).as_deref(), Some("n1"));
    scene.set_readiness(1, "", Some("eth1 is down"));
    assert_eq!(notifier(&scene).as_deref(), Some("n2"));
}
