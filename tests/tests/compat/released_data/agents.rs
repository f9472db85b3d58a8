//! The files of a release's agents, with their marks, and a commit log.
//!
//! | Archive | Directory | Content |
//! |---|---|---|
//! | `marks.tar` | `n1` | a single node with the names `stopped` and `crashed` |
//! | | `stopped` | a machine after a clean stop |
//! | | `crashed` | a machine whose killed program has written more than the newest version has |
//! | `commit-log.tar` | `n1` | one of two nodes, killed with an open log |
//! | | `owner` | the machine of the program that was syncing |
//! | | `standby` | the machine of its standby |
//! | | `acknowledged` | the number of records that the program has synced |

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_tests::agent::{Agent, words};
use cairn_tests::released::Release;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, mounts, prepared, run, test_each_release};
use rustix::process::Signal;
use tempfile::TempDir;

use super::fixture::{copy, copy_node, unpacked};

test_each_release!(of_0_4_0 = V0_4_0: marked_files_continue, commit_log_has_every_synced_record);

const SYNCS: &str =
    r#"cd "$CAIRN_STATE"; for n in $(seq 100000); do echo $n >> log; sync log || exit; echo record $n; done"#;

/// Returns an agent of the program `cairn` for the directory `state` on a machine.
fn agent(cairn: &Path, endpoint: &str, name: &str, machine: &Path, flags: &[&str], script: &str) -> Command {
    fs::create_dir_all(machine).unwrap();
    run::cairn_by(cairn, endpoint, words(name, &machine.join("state/"), flags, script))
}

/// Returns the file `log` as a program of this build finds it.
fn found_on(cluster: &Cluster, name: &str, machine: &str) -> String {
    let (endpoint, machine) = (cluster.node("n1").endpoint, cluster.dir().join(machine));
    let (flags, script) = (["--replicas", "0"], r#"cd "$CAIRN_STATE"; cat log; date > visited"#);
    Run::of(&mut agent(&bins::cairn(), &endpoint, name, &machine, &flags, script)).expect(0).text()
}

fn write_marks(release: Release, content: &Path) {
    let (cairnd, cairn) = release.programs().unwrap();
    let cluster = Cluster::start_by(&cairnd, TempDir::new().unwrap(), 1, 0);
    let flags = ["--replicas", "0", "--every", "never", "--lease", "5s"];
    let old = |name, script| agent(&cairn, &cluster.node("n1").endpoint, name, &content.join(name), &flags, script);
    for name in ["stopped", "crashed"] {
        Run::of(&mut old(name, r#"echo saved > "$CAIRN_STATE/log""#)).expect(0);
    }
    let mut crashed =
        Agent::start(old("crashed", r#"echo unsaved >> "$CAIRN_STATE/log"; echo wrote; exec sleep 600"#));
    crashed.until_output("wrote");
    crashed.kill();
    cluster.kill("n1");
    copy_node(&cluster, content);
}

fn marked_files_continue(release: Release) {
    let dir = unpacked(release, "marks.tar", write_marks);
    prepared::configure(dir.path(), 1, 0, &[]);
    let cluster = Cluster::start_in(dir, 1, 0);
    for (name, expected) in [("stopped", "saved\n"), ("crashed", "saved\nunsaved\n")] {
        assert_eq!(found_on(&cluster, name, name), expected);
        let beside = files::names(&cluster.dir().join(name));
        assert!(!beside.iter().any(|file| file.contains("replaced")), "{beside:?}");
    }
}

fn write_commit_log(release: Release, content: &Path) {
    let (cairnd, cairn) = release.programs().filter(|_| mounts::can_use_fuse()).unwrap();
    let cluster = Cluster::start_by(&cairnd, TempDir::new().unwrap(), 2, 0);
    let flags = ["--sync", "--replicas", "1", "--standby"];
    let start = |node, machine: &str, script| {
        let machine = cluster.scratch().join(machine);
        Agent::start(agent(&cairn, &cluster.node(node).endpoint, "synced", &machine, &flags, script))
    };
    let mut owner = start("n1", "owner", SYNCS);
    let acknowledged = |owner: &Agent| owner.until_output("record ").parse::<u64>().unwrap();
    acknowledged(&owner);
    let mut standby = start("n2", "standby", "exec sleep 600");
    standby.until("applied");
    standby.signal(Signal::TERM);
    standby.end().expect(0);
    let head = || cluster.show("n1", "synced")["head"].as_u64();
    until("the fsyncs far outnumber the versions", || {
        let (before, wanted) = (head()?, acknowledged(&owner) + 20);
        until("the program syncs", || (acknowledged(&owner) >= wanted).then_some(()));
        (head()? < before + 10).then_some(())
    });
    // Neither node may close the log.
    ["n1", "n2"].iter().for_each(|node| cluster.signal(node, Signal::STOP));
    ["n1", "n2"].iter().for_each(|node| cluster.kill(node));
    owner.kill();
    mounts::clear(&cluster.scratch().join("owner/state"));

    fs::write(content.join("acknowledged"), acknowledged(&owner).to_string()).unwrap();
    copy_node(&cluster, content);
    ["owner", "standby"].iter().for_each(|machine| copy(&cluster.scratch().join(machine), &content.join(machine)));
}

fn commit_log_has_every_synced_record(release: Release) {
    // Each machine gets a cluster of its own, because its agent saves a version.
    for machine in ["owner", "standby"] {
        let dir = unpacked(release, "commit-log.tar", write_commit_log);
        let count: usize = fs::read_to_string(dir.path().join("acknowledged")).unwrap().parse().unwrap();
        let synced: String = (1..=count).map(|record| format!("{record}\n")).collect();
        assert!(files::names(&dir.path().join("n1/segments")).iter().any(|file| file.ends_with(".commits")));
        prepared::configure(dir.path(), 1, 0, &[]);
        let cairnd = |line: &str| {
            Run::of(Command::new(bins::cairnd()).args(line.split(' ')).current_dir(dir.path())).expect(0)
        };
        cairnd("fsck --dir n1");
        cairnd("export synced --dir n1 --out exported");
        let exported = Run::of(Command::new("tar").arg("-xOf").arg(dir.path().join("exported"))).expect(0).text();
        assert!(exported.starts_with(&synced), "{} of {count} records", exported.lines().count());

        let recovered = cairnd("recover --yes -o json --config n1/cairnd.toml").json();
        let backup = dir.path().join(recovered["backup"].as_str().unwrap());
        let cluster = Cluster::start_in(dir, 1, 0);
        Run::of(cluster.command("n1", ["meta", "restore", "--yes"]).arg(backup)).expect(0);
        until("the newest version is adopted", || (cluster.cairn("n1", ["load", "synced"]).code == 0).then_some(()));
        let found = found_on(&cluster, "synced", machine);
        assert!(found.starts_with(&synced), "the {machine} has {} of {count} records", found.lines().count());
    }
}
