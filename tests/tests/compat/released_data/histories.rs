//! The histories that a release has written without a cluster.
//!
//! `histories.tar` has the directory `store` and its `key`, with these names:
//!
//! - `app`: three images from an agent. `machine` has that agent's files, its mark and its node.
//! - `file`: two versions from `cairn save --to`, and a rollback to the first.
//! - `job`: four versions from Python's node, of which the first is pinned. That node has also removed `job/part`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_tests::released::{Release, assert_keys};
use cairn_tests::{Cluster, Run, bins, files, prepared, store, test_each_release};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::fixture::unpacked;
use crate::compat::data_dir::LEFT_OUT;

test_each_release!(
    of_0_4_0 = V0_4_0: every_version_loads,
    agents_of_both_releases_continue_the_history,
    older_release_loads_an_object_of_several_frames,
    new_machine_gets_the_pins_and_no_removed_name,
    cluster_adopts_the_history
);

/// The directory of the agent's node. Its file `url` names the store.
const NODE: &str = "machine/.state.cairn-node";

/// A `cairn` that works in the directory with the store.
struct Program<'a> {
    cairn: PathBuf,
    dir: &'a Path,
}

impl<'a> Program<'a> {
    fn of_this_build(dir: &'a TempDir) -> Self {
        Self { cairn: bins::cairn(), dir: dir.path() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.cairn);
        command.args(["-o", "json"]).args(line.split(' ')).current_dir(self.dir);
        command.env(GLOBAL_KEY_VARIABLE, self.dir.join("key"));
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> Run {
        Run::from(self.command(line).output().unwrap()).expect(0)
    }

    /// Lets the program of `app` append a line to its log. Returns the log.
    #[track_caller]
    fn append(&self, machine: &str, line: &str) -> String {
        fs::create_dir_all(self.dir.join(machine)).unwrap();
        let mut agent =
            self.command(&format!("run app --state {machine}/state/ --to ./store --every never -- sh -c"));
        Run::of(agent.arg(format!(r#"cd "$CAIRN_STATE"; echo {line} >> log; cat log"#))).expect(0).text()
    }

    /// Starts Python's node, and passes `work` a function that runs commands on it.
    fn with_embedded_node(&self, work: impl FnOnce(&dyn Fn(&str) -> Run)) {
        let home = TempDir::new().unwrap();
        let user = File::create(home.path().join("users")).unwrap();
        user.lock_shared().unwrap();
        let mut embed =
            self.command(&format!("embed --to ./store --node-dir {0}/node --users {0}/users", home.path().display()));
        let mut node = embed.stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(node.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let endpoint = serde_json::from_str::<Value>(&line).unwrap()["endpoint"].take();
        work(&|line| {
            let mut command = self.command(line);
            command.env("CAIRN_ENDPOINTS", endpoint.as_str().unwrap());
            Run::from(command.env("CAIRN_KEY", home.path().join("node/operator.key")).output().unwrap()).expect(0)
        });
        user.unlock().unwrap();
        assert!(node.wait().unwrap().success());
    }
}

fn write_histories(release: Release, content: &Path) {
    let old = Program { cairn: release.program("cairn").unwrap(), dir: content };
    fs::create_dir(content.join("store")).unwrap();
    fs::write(content.join("key"), old.run("global key").stdout).unwrap();
    old.with_embedded_node(|run| {
        for step in 1..=4 {
            fs::write(content.join("bytes"), format!("step {step}")).unwrap();
            run(&format!("save job bytes --label step={step}{}", if step == 1 { " --pin" } else { "" }));
        }
        run("save job/part bytes");
        run("rm job/part --yes");
    });
    for seed in [1, 2] {
        files::random(content, "bytes", 9000, seed);
        old.run("save file bytes --to ./store");
    }
    old.run("rollback file --to ./store --version 1");
    fs::remove_file(content.join("bytes")).unwrap();

    fs::create_dir_all(content.join("machine/state")).unwrap();
    files::random(&content.join("machine/state"), "table", 70_000, 3);
    old.append("machine", "one");
    old.append("machine", "two");
    assert!(content.join(NODE).join("url").exists());
    LEFT_OUT.iter().for_each(|name| drop(fs::remove_file(content.join(NODE).join(name))));
}

fn histories(release: Release) -> TempDir {
    let dir = unpacked(release, "histories.tar", write_histories);
    fs::write(dir.path().join(NODE).join("url"), store::url_of(&dir.path().join("store"))).unwrap();
    dir
}

fn every_version_loads(release: Release) {
    let dir = histories(release);
    let new = Program::of_this_build(&dir);
    assert_keys("cairn global verify", &new.run("global verify ./store").json());
    let listed = new.run("history app --from ./store").json();
    assert_keys("history --from", &listed);
    assert_eq!(listed["versions"].as_array().unwrap().len(), 3, "{listed}");
    for (version, log) in [(1, None), (2, Some("one\n")), (3, Some("one\ntwo\n"))] {
        new.run(&format!("load app --from ./store --version {version} --out v{version}"));
        let out = dir.path().join(format!("v{version}"));
        files::same(&out.join("table"), &files::random(dir.path(), "wanted", 70_000, 3));
        assert_eq!(fs::read_to_string(out.join("log")).ok().as_deref(), log);
    }
    for (version, seed) in [(1, 1), (2, 2), (3, 1)] {
        let loaded = new.run(&format!("load file --from ./store --version {version} --out -")).stdout;
        assert!(loaded == fs::read(files::random(dir.path(), "wanted", 9000, seed)).unwrap(), "version {version}");
    }
}

/// A bucket has no finished upgrade, so the next machine may have the older release.
fn agents_of_both_releases_continue_the_history(release: Release) {
    let dir = histories(release);
    let new = Program::of_this_build(&dir);
    assert_eq!(new.append("machine", "three"), "one\ntwo\nthree\n");
    assert!(!files::names(&dir.path().join("machine")).iter().any(|file| file.contains("replaced")));
    let Some(cairn) = release.program("cairn") else { return };
    let old = Program { cairn, dir: dir.path() };
    assert_eq!(old.append("other", "four"), "one\ntwo\nthree\nfour\n");
    assert_eq!(new.append("machine", "five"), "one\ntwo\nthree\nfour\nfive\n");
    old.run("global verify ./store");
}

fn older_release_loads_an_object_of_several_frames(release: Release) {
    let (dir, Some(cairn)) = (histories(release), release.program("cairn")) else { return };
    let large = files::random(dir.path(), "large", 3 << 20, 4);
    Program::of_this_build(&dir).run("save large large --to ./store");
    Program { cairn, dir: dir.path() }.run("load large --from ./store --out loaded");
    files::same(&large, &dir.path().join("loaded"));
}

fn new_machine_gets_the_pins_and_no_removed_name(release: Release) {
    let dir = histories(release);
    Program::of_this_build(&dir).with_embedded_node(|run| {
        let listed = run("history job").json();
        let kept = |it: &Value| json!([it["version"], it["pinned"], it["labels"]["step"]]);
        let kept: Value = listed["versions"].as_array().unwrap().iter().map(kept).collect();
        assert_eq!(kept, json!([[1, true, "1"], [3, false, "3"], [4, false, "4"]]));
        assert_eq!(run("load job --version 1 --out -").text(), "step 1");
        assert_eq!(run("ls job/").json()["segments"], json!([]));
    });
}

fn cluster_adopts_the_history(release: Release) {
    let dir = histories(release);
    let (url, key) = (store::url_of(&dir.path().join("store")), dir.path().join("key").display().to_string());
    let settings = [("n1", "global.url", &*url), ("n1", "global.layout", "history"), ("n1", "global.key", &*key)];
    prepared::configure(dir.path(), 1, 0, &settings);
    let cluster = Cluster::start_in(dir, 1, 0);
    store::until_reached(&cluster, "n1", 1);
    let adopted = Run::from(cluster.command("n1", ["global", "adopt", "app"]).output().unwrap()).expect(0).json();
    assert_keys("global adopt NAME", &adopted);
    let out = cluster.scratch().join("out");
    Run::of(cluster.command("n1", ["load", "app", "--out"]).arg(&out)).expect(0);
    assert_eq!(fs::read_to_string(out.join("log")).unwrap(), "one\ntwo\n");
}
