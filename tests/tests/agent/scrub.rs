//! A standby's files rot on its disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cairn_tests::agent::{Agent, words};
use cairn_tests::files::{self, BLOCK};
use cairn_tests::lines::cairn;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, prepared};

/// Changes the state after its first version, which is always a tar stream, and then leaves it alone.
const SERVER: &str = r#"
    trap 'exit 0' TERM
    until [ -e "$GO" ]; do sleep 0.05; done
    [ -e "$CAIRN_STATE/changed" ] || echo 1 > "$CAIRN_STATE/changed"
    echo serving
    while :; do sleep 0.05; done
"#;

/// Starts an owner on n1 and a standby on n2. Returns them with the standby's copy of a file that never changes.
fn start(cluster: &Cluster, capture: &str) -> ([Agent; 2], PathBuf) {
    let state = |node: &str| cluster.scratch().join(format!("{capture}-on-{node}/"));
    let go = cluster.scratch().join(format!("{capture}-go"));
    let flags = ["--standby", "--every", "200ms", "--replicas", "1", "--capture", capture];
    let agent = |node| {
        let mut command = cluster.command(node, words(capture, &state(node), &flags, SERVER));
        command.env("GO", &go);
        Agent::start(command)
    };
    fs::create_dir(state("n1")).unwrap();
    fs::copy(original(cluster), state("n1").join("data")).unwrap();
    let mut owner = agent("n1");
    owner.until("saved");
    fs::write(&go, "").unwrap();
    let has_changed = || {
        let out = cluster.scratch().join("loaded");
        cairn(cluster, "n1", &format!("load {capture} --force --out {}", out.display())).expect(0);
        fs::read(out.join("changed")).is_ok_and(|bytes| bytes == b"1\n")
    };
    until("the change is saved", || has_changed().then_some(()));
    let mut standby = agent("n2");
    standby.until("applied");
    ([owner, standby], state("n2").join("data"))
}

fn original(cluster: &Cluster) -> PathBuf {
    files::random(&cluster.scratch(), "original", 6 * BLOCK, 1)
}

fn rot(path: &Path) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 5 * BLOCK).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[!byte[0]], 5 * BLOCK).unwrap();
    file.set_modified(modified).unwrap();
}

#[test]
fn move_starts_on_intact_files() {
    let cluster = prepared::start(2, 0, &[]);
    for capture in ["pause", "closed"] {
        let ([_owner, standby], data) = start(&cluster, capture);
        rot(&data);
        cairn(&cluster, "n1", &format!("move {capture} --to n2")).expect(0);
        standby.until_output("serving");
        files::same(&data, &original(&cluster));
    }
}

#[test]
fn idle_standby_replaces_its_damaged_files_within_the_period_of_its_node() {
    let cluster = prepared::start(2, 0, &[("n2", "repair.scrub_every", "1s")]);
    for capture in ["pause", "closed"] {
        let (_agents, data) = start(&cluster, capture);
        rot(&data);
        let intact = files::digest(&original(&cluster));
        until("the file is intact", || files::digest_of(&data).is_ok_and(|digest| digest == intact).then_some(()));
    }
}
