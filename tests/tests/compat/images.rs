//! Clients and agents of each release load the image of a directory. Before 0.3.0, they get it as a tar stream.

use std::collections::BTreeSet;
use std::fs;

use cairn_tests::agent::{Agent, words};
use cairn_tests::images::{assert_tar_of, directory, save_image};
use cairn_tests::released::Release;
use cairn_tests::wait::until;
use cairn_tests::{Run, files, prepared, run, test_each_release};

test_each_release!(old_client_loads_tar_streams_and_images, old_standby_follows_images_and_takes_over);

/// Counts in a file of its directory, until a file beside that directory ends the count.
const COUNTER: &str = r#"
    echo "begins at $(cat "$CAIRN_STATE/count")"
    n=0
    until [ -e "$CAIRN_STATE/../stop" ]; do n=$((n + 1)); echo $n >> "$CAIRN_STATE/log"; sleep 0.1; done
    echo $n > "$CAIRN_STATE/count"; echo "stops at $n"; exec sleep 600
"#;

fn old_client_loads_tar_streams_and_images(release: Release) {
    let Some(cairn) = release.program("cairn") else { return };
    let cluster = prepared::start_open(3, 0);
    let (directory, out) = (directory(&cluster), cluster.scratch().join("out"));
    let old = |line: &str| {
        let mut command = run::cairn_by(&cairn, &cluster.node("n2").endpoint, line.split(' '));
        Run::of(command.current_dir(cluster.scratch())).expect(0)
    };
    let unpack = |more: &str| {
        let loaded = old(&format!("load state --out out{more}")).json();
        for name in ["large", "small"] {
            files::same(&directory.join(name), &out.join(name));
        }
        fs::remove_dir_all(&out).unwrap();
        loaded
    };
    Run::of(cluster.command("n1", ["save", "state"]).arg(&directory)).expect(0);
    save_image(&cluster, &directory, |_| {});
    for more in [" --version 1", " --stale", " --on n3"] {
        unpack(more);
    }
    assert_tar_of(&directory, &old("load state --out -").stdout);
    let (claimed, shown) = (unpack(" --claim"), old("show state").json()["versions"][1].take());
    assert_eq!((&claimed["size"], &claimed["digest"]), (&shown["size"], &shown["digest"]));
    assert_eq!(cluster.spooled("n2"), [""; 0]);
    // Without the spool's marker, the client loads over the network.
    fs::remove_file(cluster.node("n2").dir.join("spool/.node")).unwrap();
    unpack("");
}

fn old_standby_follows_images_and_takes_over(release: Release) {
    let Some(cairn) = release.program("cairn") else { return };
    let cluster = prepared::start_open(3, 0);
    let (state, copy) = (directory(&cluster), cluster.scratch().join("copy"));
    let options = ["--capture", "pause", "--every", "1s", "--lease", "5s"];
    let mut owner = Agent::start(cluster.command("n1", words("state", &state, &options, COUNTER)));
    owner.until_output("begins at");
    let words = words("state", &copy, &["--standby"], COUNTER);
    let mut standby = Agent::start(run::cairn_by(&cairn, &cluster.node("n2").endpoint, words));
    (0..3).for_each(|_| drop(standby.until("applied")));

    fs::write(cluster.scratch().join("stop"), "").unwrap();
    let count = owner.until_output("stops at ");
    until("the standby has the last state", || {
        fs::read_to_string(copy.join("count")).ok().filter(|found| found.trim() == count)
    });
    let stream = cluster.cairn("n3", ["load", "state"]).expect(0).json();
    assert!(stream["path"].as_str().unwrap().ends_with(".tar"), "the agent writes images: {stream}");

    // The standby checks the idle name at least once more, before its claim.
    owner.kill();
    assert_eq!(standby.until_output("begins at "), count);
    files::same(&state.join("log"), &copy.join("log"));
    let events = standby.all();
    let applied = events.iter().filter(|event| event["event"] == "applied").map(|event| event["version"].as_u64());
    assert_eq!(BTreeSet::from_iter(applied).len(), standby.count("applied"), "a version was reloaded: {events:?}");
    assert_eq!(standby.count("replaced"), 0, "{events:?}");
}
