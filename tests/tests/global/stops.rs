//! A stopping node finishes its uploads, or names the versions that are missing.

use std::fs;

use cairn_tests::cluster::gone;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, store};
use rustix::process::Signal;

fn start(rate: &str, stop_timeout: &str) -> Cluster {
    let cluster = store::with_folder(1, 0, &[], &[("global.rate", rate), ("global.stop_timeout", stop_timeout)]);
    store::until_reached(&cluster, "n1", 1);
    cluster
}

/// Saves a version that is large enough for a rest to follow its upload, and returns its digest.
fn save(cluster: &Cluster, seed: u64) -> String {
    let file = files::random(&cluster.scratch(), &format!("state-{seed}"), 9 * files::BLOCK, seed);
    let saved = Run::of(cluster.command("n1", ["save", "app", "--replicas", "0"]).arg(file)).expect(0).json();
    saved["digest"].as_str().unwrap().into()
}

/// Stops the node, and returns its log.
fn stop(cluster: &Cluster) -> String {
    let pid = cluster.node("n1").pid;
    cluster.signal("n1", Signal::TERM);
    until("the node has stopped", || gone(pid).then_some(()));
    fs::read_to_string(cluster.dir().join("n1/cairnd.log")).unwrap()
}

#[test]
fn stopping_node_uploads_the_last_version_of_a_resting_name() {
    let cluster = start("4MiB", "30s");
    save(&cluster, 1);
    store::until_archived(&cluster, "n1", "app", 1);
    let digest = save(&cluster, 2);
    let log = stop(&cluster);
    let keys = store::below(&store::folder(&cluster));
    assert!(keys.iter().any(|key| key.contains("/manifests/") && key.contains(&digest)), "{keys:?}\n{log}");
    assert!(!log.contains("unfinished uploads"), "{log}");
}

#[test]
fn slow_upload_shows_in_the_status_and_is_named_at_the_stop() {
    let cluster = start("64KiB", "200ms");
    save(&cluster, 1);
    save(&cluster, 2);
    let status = store::status(&cluster, "n1");
    assert!(status["unarchived_ms"].as_u64().unwrap() > status["oldest_ms"].as_u64().unwrap(), "{status}");
    assert!(store::metric(&cluster, "n1", "cairn_global_unarchived_seconds") > 0.0);
    let log = stop(&cluster);
    assert!(log.contains("a version is not in global storage name=app version=2"), "{log}");
}
