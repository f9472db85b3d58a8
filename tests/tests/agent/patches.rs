//! An agent saves its cuts as patches, and its standby applies them in place.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{Agent, words};
use cairn_tests::files::{self, BLOCK};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, mounts, prepared, store};
use rustix::process::Signal;

const SIZE: u64 = 6 * BLOCK;
/// A size at which the first version can be an image.
const LARGE: u64 = 65 * BLOCK;

/// Keeps `$DATA` open, and executes each script that appears at `$ORDER`.
const SERVER: &str = r#"
    exec 3<> "$DATA"
    echo serving
    while :; do
        if [ -e "$ORDER" ]; then . "$ORDER"; rm "$ORDER"; fi
        sleep 0.02
    done
"#;

/// A name whose state has one large file. That is the whole state, unless it is in a directory.
struct App {
    cluster: Cluster,
    is_directory: bool,
}

impl App {
    /// Starts an owner on n1, and a standby on n2 that has the first cut.
    fn start(is_directory: bool) -> (Self, Agent, Agent) {
        let app = Self { cluster: prepared::start(3, 0, &[]), is_directory };
        fs::create_dir_all(app.data("n1").parent().unwrap()).unwrap();
        fs::rename(files::random(&app.cluster.scratch(), "data", SIZE, 1), app.data("n1")).unwrap();
        let mut owner = app.agent("n1");
        owner.until_output("serving");
        owner.until("saved");
        let standby = app.agent("n2");
        app.change("n1", "printf first 1<> $DATA");
        app.until_followed(&standby, "n1", "n2");
        (app, owner, standby)
    }

    fn home(&self, node: &str) -> PathBuf {
        self.cluster.scratch().join(node)
    }

    fn data(&self, node: &str) -> PathBuf {
        self.home(node).join(if self.is_directory { "state/data" } else { "state" })
    }

    fn with_large_directory() -> Self {
        let app = Self { cluster: prepared::start(2, 0, &[]), is_directory: true };
        fs::create_dir_all(app.home("n1").join("state")).unwrap();
        fs::rename(files::random(&app.cluster.scratch(), "data", LARGE, 1), app.data("n1")).unwrap();
        app
    }

    fn agent(&self, node: &str) -> Agent {
        Agent::start(self.command(node, &["--standby", "--capture", "pause"]))
    }

    fn command(&self, node: &str, flags: &[&str]) -> Command {
        let (home, flags) = (self.home(node), [&["--every", "200ms"], flags].concat());
        fs::create_dir_all(&home).unwrap();
        let mut command = self.cluster.command(node, words("app", &home.join("state"), &flags, SERVER));
        command.env("DATA", self.data(node)).env("ORDER", home.join("order"));
        command
    }

    /// Lets the command on `node` execute a script.
    fn change(&self, node: &str, script: &str) {
        let [draft, order] = ["draft", "order"].map(|name| self.home(node).join(name));
        fs::write(&draft, script).and_then(|()| fs::rename(&draft, &order)).unwrap();
        until("the script has run", || (!order.exists()).then_some(()));
    }

    /// Waits until the `standby` on node `to` has applied the state of node `from`. A standby does not patch a file
    /// that is open elsewhere, so its copy is read only after the last patch.
    fn until_followed(&self, standby: &Agent, from: &str, to: &str) {
        let state = |node| contents(&self.home(node).join("state"));
        let version = until("the state is saved", || {
            let (version, saved) = self.newest(from);
            (saved == state(from)).then_some(version)
        });
        until("the standby has applied it", || {
            let applied = standby.all().into_iter().rfind(|event| event["event"] == "applied")?;
            (applied["version"].as_u64() >= Some(version)).then_some(())
        });
        until("the standby has the state", || (state(to) == state(from)).then_some(()));
    }

    /// Returns the number and the [`contents`] of the newest version, as `node` loads it.
    fn newest(&self, node: &str) -> (u64, Vec<String>) {
        let out = self.home("loaded");
        let loaded = self.cluster.cairn(node, ["load", "app", "--force", "--out", out.to_str().unwrap()]).expect(0);
        (loaded.json()["version"].as_u64().unwrap(), contents(&out))
    }

    fn received(&self, node: &str) -> u64 {
        store::metric(&self.cluster, node, r#"cairn_transfer_bytes_total{direction="received"}"#) as u64
    }
}

/// Returns the names and the digests of the files at or below `path`.
fn contents(path: &Path) -> Vec<String> {
    match fs::read_dir(path) {
        Ok(_) => files::names(path)
            .into_iter()
            .flat_map(|name| [contents(&path.join(&name)), vec![name]].concat())
            .collect(),
        Err(_) => files::digest_of(path).into_iter().collect(),
    }
}

#[test]
fn standby_is_patched_in_place_and_its_takeover_sends_only_changes() {
    for is_directory in [true, false] {
        let (app, owner, standby) = App::start(is_directory);
        let (inode, received) = (fs::metadata(app.data("n2")).unwrap().ino(), app.received("n3"));
        for script in ["echo more >> $DATA", "printf other 1<> $DATA", "truncate -s -9000 $DATA"] {
            app.change("n1", script);
            app.until_followed(&standby, "n1", "n2");
        }
        if is_directory {
            app.change("n1", "cd $CAIRN_STATE; mkdir logs; echo one > logs/1; mv data logs/2; ln logs/2 data");
            app.until_followed(&standby, "n1", "n2");
        }
        assert_eq!(fs::metadata(app.data("n2")).unwrap().ino(), inode);

        owner.signal(Signal::TERM);
        owner.end().expect(0);
        standby.until_output("serving");
        let former = app.agent("n1");
        // A change in every block would travel whole if the new owner did not know the changed pages.
        app.change("n2", "for at in 0 1 2 3 4 5; do echo moved | dd of=$DATA bs=1M seek=$at conv=notrunc; done");
        app.until_followed(&former, "n2", "n1");
        assert!(app.received("n3") - received < BLOCK, "{received}, then {}", app.received("n3"));
    }
}

#[test]
fn first_version_of_a_large_directory_is_a_tar_stream_by_default() {
    let app = App::with_large_directory();
    let mut owner = Agent::start(app.command("n1", &["--lease", "1m"]));
    owner.until("saved");
    let stream = app.cluster.cairn("n1", ["load", "app", "--version", "1"]).expect(0).json();
    let history = app.cluster.cairn("n1", ["history", "app"]).expect(0).json().to_string();
    assert!(history.contains(stream["digest"].as_str().unwrap()), "{stream} {history}");
}

#[test]
fn first_cut_of_a_large_directory_is_a_patch_of_its_first_version() {
    for capture in
        ["auto", "pause", "mount"].into_iter().filter(|capture| *capture != "mount" || mounts::can_use_fuse())
    {
        let app = App::with_large_directory();
        let mut command = app.command("n1", &["--capture", capture, "--lease", "1m", "--pause-max", "20s"]);
        // The unit of a service sets this variable.
        command.envs((capture == "auto").then_some(("CAIRN_SERVICE_CHECKSUM", "1")));
        let mut owner = Agent::start(command);
        owner.until("saved");
        owner.until_output("serving");
        app.change("n1", "printf first >&3");
        owner.until("saved");
        owner.signal(Signal::TERM);
        owner.end().expect(0);
        assert!((LARGE..LARGE + BLOCK).contains(&app.received("n2")), "{capture}: {}", app.received("n2"));
        assert_eq!(app.newest("n2").1, contents(&app.home("n1").join("state")));
    }
}

#[test]
fn standby_moves_a_modified_or_torn_copy_aside() {
    let (app, _owner, mut standby) = App::start(true);
    let aside = || files::names(&app.home("n2")).into_iter().filter(|name| name.contains("replaced")).count();
    files::flip(&app.data("n2"), 3 * BLOCK);
    app.change("n1", "printf second 1<> $DATA");
    app.until_followed(&standby, "n1", "n2");
    assert_eq!(aside(), 1);

    // A kill in the middle of a patch leaves its marker.
    standby.kill();
    fs::write(app.home("n2").join(".state.cairn-torn"), "").unwrap();
    app.until_followed(&app.agent("n2"), "n1", "n2");
    assert_eq!(aside(), 2);
}

#[test]
fn standby_that_stops_before_it_has_marked_a_patch_keeps_no_copy_at_its_restart() {
    let (app, _owner, standby) = App::start(false);
    let mark = app.home("n2").join(".state.cairn");
    let older = fs::read(&mark).unwrap();
    app.change("n1", "printf second 1<> $DATA");
    app.until_followed(&standby, "n1", "n2");
    until("the mark is written", || (fs::read(&mark).unwrap() != older).then_some(()));
    fs::write(&mark, older).unwrap();
    standby.signal(Signal::TERM);
    standby.end().expect(0);

    app.change("n1", "printf third 1<> $DATA");
    until("the change is saved", || (app.newest("n1").1 == contents(&app.data("n1"))).then_some(()));
    app.until_followed(&app.agent("n2"), "n1", "n2");
    assert!(!app.home("n2").join("state.replaced").exists());
}

#[test]
fn stopped_standby_marks_its_directory_as_saved_unless_it_was_modified() {
    let (app, _owner, standby) = App::start(true);
    let stop = |standby: Agent| {
        standby.signal(Signal::TERM);
        standby.end().expect(0);
        let mark = fs::read(app.home("n2").join(".state.cairn")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&mark).unwrap()["left"].clone()
    };
    let saved = stop(standby);
    assert!(saved.is_object());
    let mut standby = app.agent("n2");
    standby.until("applied");
    fs::write(app.home("n2").join("state/notes"), "mine").unwrap();
    assert_eq!(stop(standby), saved);
}

#[test]
fn standby_does_not_patch_a_file_that_a_backup_has_linked() {
    let (app, _owner, standby) = App::start(true);
    let backup = app.home("backup");
    fs::hard_link(app.data("n2"), &backup).unwrap();
    let linked = contents(&backup);
    app.change("n1", "printf second 1<> $DATA");
    app.until_followed(&standby, "n1", "n2");
    assert_eq!(contents(&backup), linked);
}

#[test]
fn restarted_owner_continues_its_image() {
    let (app, mut owner, mut standby) = App::start(true);
    standby.kill();
    app.change("n1", "echo grown >> $DATA; echo new > $CAIRN_STATE/before");
    let received = app.received("n3");
    owner.kill();
    let owner = app.agent("n1");
    owner.until_output("serving");
    app.change("n1", "printf again 1<> $DATA");
    owner.signal(Signal::TERM);
    owner.end().expect(0);
    assert_eq!(app.newest("n3").1, contents(&app.home("n1").join("state")));
    assert!(app.received("n3") - received < BLOCK, "{received}, then {}", app.received("n3"));
}

#[test]
fn standby_receives_a_version_whose_bytes_its_path_already_has() {
    let cluster = prepared::start(2, 0, &[]);
    let [source, state] = ["source", "state"].map(|name| cluster.scratch().join(name));
    fs::create_dir(&source).and_then(|()| fs::write(source.join("data"), "same")).unwrap();
    let save = ["save", "app", source.to_str().unwrap(), "--replicas", "0"];
    cluster.cairn("n1", save).expect(0);
    cluster.cairn("n1", ["claim", "app", "--lease", "1h"]).expect(0);
    let mut standby = Agent::start(cluster.command("n2", words("app", &state, &["--standby"], "true")));
    standby.until("applied");
    let loads = || store::metric(&cluster, "n2", "cairn_load_duration_seconds_count");
    let before = loads();
    cluster.cairn("n1", save.into_iter().chain(["--epoch", "2"])).expect(0);
    until("the standby's node has the new version", || (loads() > before).then_some(()));
}
