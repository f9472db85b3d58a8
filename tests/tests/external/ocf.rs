//! The Pacemaker resource agent. The tests call each action as Pacemaker would, against real nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, bins, skipped};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

static CLUSTER: Shared = Shared::new(3, 0);

/// The OCF exit codes.
const SUCCESS: i32 = 0;
const GENERIC: i32 = 1;
const ARGS: i32 = 2;
const UNIMPLEMENTED: i32 = 3;
const INSTALLED: i32 = 5;
const CONFIGURED: i32 = 6;
const NOT_RUNNING: i32 = 7;
const PROMOTED: i32 = 8;
const FAILED_PROMOTED: i32 = 9;

const PARAMETERS: [&str; 9] = ["name", "state", "endpoint", "every", "replicas", "lease", "cairn", "user", "key"];
const ACTIONS: [&str; 8] = ["start", "stop", "promote", "demote", "monitor", "notify", "meta-data", "validate-all"];

/// Directory in which resource-agents installs the meta-data schemas.
const SCHEMAS: &str = "/usr/share/resource-agents";

/// A simulated machine: a node and its own directories.
struct Machine {
    dir: PathBuf,
    /// The agent's parameters, without the `OCF_RESKEY_` prefix.
    parameters: Vec<(&'static str, String)>,
}

fn agent() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/ocf/cairn")
}

impl Machine {
    /// Creates the machine of `node` for the state `name`.
    fn new(cluster: &Cluster, node: &str, name: &str) -> Self {
        let dir = cluster.scratch().join(name).join(node);
        fs::create_dir_all(&dir).unwrap();
        let text = |path: &Path| path.to_str().unwrap().to_owned();
        let parameters = vec![
            ("name", name.to_owned()),
            ("state", text(&dir.join("state"))),
            ("endpoint", cluster.node(node).endpoint),
            ("every", "100ms".to_owned()),
            ("cairn", text(&bins::cairn())),
            // In milliseconds, as Pacemaker passes it.
            ("CRM_meta_timeout", "60000".to_owned()),
        ];
        Self { dir, parameters }
    }

    /// Overrides a parameter.
    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.parameters.retain(|(known, _)| *known != name);
        self.parameters.push((name, value.to_owned()));
        self
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new(agent());
        // Avoid a dependency on the shell functions of resource-agents.
        command.arg(action).env("OCF_FUNCTIONS_DIR", &self.dir).env("OCF_RESOURCE_INSTANCE", "state:0");
        command.env("HA_RSCTMP", self.dir.join("run"));
        for (name, value) in &self.parameters {
            command.env(format!("OCF_RESKEY_{name}"), value);
        }
        command
    }

    /// Runs an action and asserts its exit code.
    #[track_caller]
    fn act(&self, action: &str, code: i32) -> Run {
        Run::of(&mut self.command(action)).expect(code)
    }

    /// Runs an action and asserts its exit code and exit reason.
    #[track_caller]
    fn refuse(&self, action: &str, code: i32, why: &str) {
        let run = self.act(action, code);
        assert!(run.stderr.contains("ocf-exit-reason:") && run.stderr.contains(why), "{action}: {run:?}");
    }

    fn until_monitor_returns(&self, code: i32) {
        until(&format!("the monitor returns {code}"), || {
            (Run::of(&mut self.command("monitor")).code == code).then_some(())
        });
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn write(&self, text: &str) {
        // Replace the state atomically, as an application should.
        fs::write(self.path("next"), text).unwrap();
        fs::rename(self.path("next"), self.path("state")).unwrap();
    }

    /// Returns the contents of a file, or an empty string if it does not exist.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn until_state(&self, text: &str) {
        until(&format!("the state is {text:?}"), || (self.read("state") == text).then_some(()));
    }

    /// Returns the agent's background process.
    fn process(&self) -> Pid {
        let text = self.read("run/cairn-state/pid");
        text.trim().parse().ok().and_then(Pid::from_raw).unwrap_or_else(|| panic!("invalid pid file: {text:?}"))
    }

    /// Sends a signal to the background process. After SIGKILL, waits until it has exited.
    fn signal(&self, signal: Signal) {
        let process = self.process();
        kill_process(process, signal).unwrap();
        if signal == Signal::KILL {
            until("the process has exited", || test_kill_process(process).is_err().then_some(()));
        }
    }

    /// Returns the epoch from the application's epoch file.
    #[track_caller]
    fn epoch(&self) -> u64 {
        let text = self.read("state.epoch");
        text.strip_suffix('\n').and_then(|epoch| epoch.parse().ok()).unwrap_or_else(|| panic!("no epoch: {text:?}"))
    }
}

impl Drop for Machine {
    /// Stops the agent, so that a failed test leaves no process running.
    fn drop(&mut self) {
        if self.path("run").exists() {
            let mut stop = self.command("stop");
            stop.env("OCF_RESKEY_CRM_meta_timeout", "5000");
            Run::of(&mut stop);
        }
    }
}

fn head(cluster: &Cluster, at: &str, name: &str) -> u64 {
    cluster.show(at, name)["head"].as_u64().unwrap()
}

#[test]
fn state_follows_the_promotion() {
    let cluster = Cluster::start(3, 0);
    let name = "app/moving";
    // The machine's own node comes first.
    let all = ["n1", "n2", "n3"].map(|node| cluster.node(node).endpoint).join(",");
    let one = Machine::new(&cluster, "n1", name).with("endpoint", &all).with("replicas", "1");
    let two = Machine::new(&cluster, "n2", name).with("replicas", "1");
    for machine in [&one, &two] {
        machine.act("validate-all", SUCCESS);
        machine.act("monitor", NOT_RUNNING);
        machine.act("promote", NOT_RUNNING);
        machine.act("demote", NOT_RUNNING);
        machine.act("stop", SUCCESS);
    }

    // The initial state is on n1. Actions are idempotent.
    one.write("one");
    for machine in [&one, &one, &two] {
        machine.act("start", SUCCESS);
        machine.act("monitor", SUCCESS);
    }
    let process = one.process();
    one.act("start", SUCCESS);
    assert_eq!(one.process(), process, "a second process was started");
    one.act("notify", SUCCESS);
    for _ in 0..2 {
        one.act("promote", SUCCESS);
        one.act("monitor", PROMOTED);
    }
    two.act("monitor", SUCCESS);
    let first = one.epoch();
    let shown = cluster.show("n3", name);
    assert_eq!((&shown["owner"], &shown["epoch"]), (&"n1".into(), &first.into()));

    // A changed state is saved and reaches the other machine. An unchanged state is not saved again.
    two.until_state("one");
    assert_eq!(head(&cluster, "n3", name), 1);
    one.write("two");
    until("version 2 is saved", || (head(&cluster, "n3", name) == 2).then_some(()));
    two.until_state("two");
    one.act("monitor", PROMOTED);

    // The monitor detects a killed process, and the demotion saves the remaining changes.
    one.signal(Signal::KILL);
    one.act("monitor", FAILED_PROMOTED);
    one.write("three");
    one.act("demote", SUCCESS);
    one.act("demote", SUCCESS);
    one.act("monitor", SUCCESS);
    assert_eq!(head(&cluster, "n3", name), 3);
    assert!(cluster.show("n3", name)["owner"].is_null(), "the name was not released");
    assert!(!one.path("state.epoch").exists(), "n1 still has an epoch file");
    two.act("promote", SUCCESS);
    assert_eq!(two.read("state"), "three");
    let second = two.epoch();
    assert!(second > first, "epoch {second} must be above {first}");
    two.act("monitor", PROMOTED);

    // Promote n1 again, then kill its node. Its monitor learns from the other nodes that n2 has taken over.
    two.write("four");
    two.act("demote", SUCCESS);
    one.act("promote", SUCCESS);
    assert_eq!((one.read("state"), one.epoch()), ("four".into(), second + 1));
    cluster.kill("n1");
    one.act("monitor", PROMOTED);
    two.act("promote", SUCCESS);
    assert_eq!((two.read("state"), two.epoch()), ("four".into(), second + 2));
    two.act("monitor", PROMOTED);
    one.refuse("monitor", FAILED_PROMOTED, &format!("was taken over: n2 owns it in epoch {}", second + 2));

    // Stop and start must succeed on the machine of the dead node. An error would ban the machine, even after the
    // node returns.
    let one = one.with("CRM_meta_timeout", "5000");
    one.act("stop", SUCCESS);
    one.act("monitor", NOT_RUNNING);
    one.act("stop", SUCCESS);
    one.act("start", SUCCESS);
    one.act("monitor", SUCCESS);
    one.act("stop", SUCCESS);

    // Stopping the promoted instance saves too.
    two.write("five");
    two.act("stop", SUCCESS);
    two.act("monitor", NOT_RUNNING);
    assert_eq!(head(&cluster, "n3", name), 5);
    let three = Machine::new(&cluster, "n3", name).with("replicas", "1");
    three.act("start", SUCCESS);
    three.until_state("five");
    three.act("stop", SUCCESS);
}

#[test]
fn lease_blocks_other_promotions_and_losing_it_fails_the_monitor() {
    let cluster = CLUSTER.get();
    let name = "app/leased";
    let machine = |node| Machine::new(&cluster, node, name).with("lease", "4s");
    let (one, two) = (machine("n1"), machine("n2").with("CRM_meta_timeout", "7000"));
    one.write("one");
    one.act("start", SUCCESS);
    two.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    let lease = cluster.show("n3", name)["lease"].clone();
    assert_eq!(lease["owner"], "n1");
    // The promotion waits for more than one lease duration and fails. The instance keeps following.
    two.refuse("promote", GENERIC, "owned by node n1 under a lease");
    two.act("monitor", SUCCESS);
    one.act("monitor", PROMOTED);

    // A hung process loses its lease, and n2 waits for that.
    one.signal(Signal::STOP);
    let two = two.with("CRM_meta_timeout", "60000");
    two.act("promote", SUCCESS);
    one.signal(Signal::CONT);
    one.until_monitor_returns(FAILED_PROMOTED);
    one.write("not saved");
    one.act("demote", SUCCESS);
    one.act("monitor", SUCCESS);
    assert_eq!(one.read("state.replaced"), "not saved");
    one.until_state("one");

    // The monitor detects a killed process.
    two.signal(Signal::KILL);
    two.act("monitor", FAILED_PROMOTED);
    two.act("stop", SUCCESS);
    assert!(cluster.show("n3", name)["lease"].is_null(), "the lease was not released");
    one.act("promote", SUCCESS);
    one.act("stop", SUCCESS);
}

#[test]
fn former_owner_saves_nothing_and_keeps_its_unsaved_state() {
    let cluster = CLUSTER.get();
    let name = "app/taken";
    let one = Machine::new(&cluster, "n1", name);
    one.write("one");
    one.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    let epoch = one.epoch();
    cluster.cairn("n2", ["claim", name]).expect(0);
    one.refuse("monitor", FAILED_PROMOTED, &format!("was taken over: n2 owns it in epoch {}", epoch + 1));
    one.act("promote", GENERIC);
    one.act("start", GENERIC);
    one.write("too late");
    until("the save is refused", || {
        Run::of(&mut one.command("monitor"))
            .expect(FAILED_PROMOTED)
            .stderr
            .contains("no longer owned by this node")
            .then_some(())
    });
    assert_eq!(head(&cluster, "n3", name), 1);
    one.act("demote", SUCCESS);
    one.act("monitor", SUCCESS);
    one.until_state("one");
    assert_eq!(one.read("state.replaced"), "too late");

    // Simulate a power cut: no process runs, and there is no record of what was saved.
    one.act("promote", SUCCESS);
    one.signal(Signal::KILL);
    fs::remove_dir_all(one.path("run")).unwrap();
    one.write("unsaved");
    one.act("monitor", NOT_RUNNING);
    one.act("start", SUCCESS);
    one.until_state("one");
    // States that were moved aside earlier are kept.
    assert_eq!((one.read("state.replaced"), one.read("state.replaced-2")), ("too late".into(), "unsaved".into()));

    // Removing the name also fails the monitor.
    one.act("promote", SUCCESS);
    cluster.cairn("n1", ["rm", name, "--yes"]).expect(0);
    one.refuse("monitor", FAILED_PROMOTED, "was removed");
    one.act("stop", SUCCESS);
}

#[test]
fn instance_started_by_0_1_0_is_stopped_and_its_last_state_saved() {
    let cluster = CLUSTER.get();
    let name = "app/upgraded";
    let one = Machine::new(&cluster, "n1", name);
    one.write("one");
    cluster.cairn("n1", ["save", name, one.path("state").to_str().unwrap()]).expect(0);
    // Release 0.1.0 ran one process for each task and recorded its pid and start time.
    let run = one.path("run/cairn-state");
    fs::create_dir_all(&run).unwrap();
    let mut saver = Command::new("setsid").args(["sh", "-c", "sleep 600; :", "saver"]).spawn().unwrap();
    fs::write(run.join("saver.pid"), format!("{} 1\n", saver.id())).unwrap();
    fs::write(run.join("epoch"), "1 n1\n").unwrap();
    fs::write(one.path("state.epoch"), "1\n").unwrap();
    one.write("two");

    one.refuse("monitor", FAILED_PROMOTED, "the agent of 0.1.0 started this instance");
    one.act("demote", SUCCESS);
    saver.wait().unwrap();
    one.act("monitor", SUCCESS);
    assert_eq!(head(&cluster, "n2", name), 2);
    one.until_state("two");
    assert!(!one.path("state.epoch").exists());
    one.act("stop", SUCCESS);
    one.act("monitor", NOT_RUNNING);
}

#[test]
fn first_state_can_appear_after_the_promotion_and_be_a_directory() {
    let cluster = CLUSTER.get();
    let name = "app/later";
    let (one, two) = (Machine::new(&cluster, "n1", name), Machine::new(&cluster, "n2", name));
    one.act("start", SUCCESS);
    two.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    one.act("monitor", PROMOTED);
    assert_eq!(one.read("state.epoch"), "0\n");
    // Nothing has been saved, so there is nothing to release.
    one.act("demote", SUCCESS);
    one.act("promote", SUCCESS);
    fs::create_dir(one.path("next")).unwrap();
    fs::write(one.path("next/part"), "one").unwrap();
    fs::rename(one.path("next"), one.path("state")).unwrap();
    until("the first version is saved", || (one.epoch() > 0).then_some(()));
    one.act("monitor", PROMOTED);
    until("the state has reached n2", || (two.read("state/part") == "one").then_some(()));
    fs::write(one.path("state/part"), "two").unwrap();
    one.act("demote", SUCCESS);
    two.act("promote", SUCCESS);
    assert_eq!(two.read("state/part"), "two");

    // Two instances start without a state. The first one to have a state gets the name.
    let begin = |node| Machine::new(&cluster, node, "app/first");
    let (slow, fast) = (begin("n1"), begin("n3"));
    slow.act("start", SUCCESS);
    fast.act("start", SUCCESS);
    slow.act("promote", SUCCESS);
    fast.write("first");
    fast.act("promote", SUCCESS);
    slow.until_monitor_returns(FAILED_PROMOTED);
    fast.act("monitor", PROMOTED);
    for machine in [one, two, slow, fast] {
        machine.act("stop", SUCCESS);
    }
}

#[test]
fn unsaved_first_state_is_moved_aside_for_another_nodes_state() {
    let cluster = CLUSTER.get();
    let name = "app/unsaved";
    // More replicas than the cluster has nodes.
    let one = Machine::new(&cluster, "n1", name).with("replicas", "5");
    one.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    one.write("mine");
    // Simulate a reset of the machine.
    one.signal(Signal::KILL);
    fs::remove_dir_all(one.path("run")).unwrap();
    one.act("start", SUCCESS);

    let two = Machine::new(&cluster, "n2", name);
    two.write("theirs");
    two.act("start", SUCCESS);
    two.act("promote", SUCCESS);
    one.until_state("theirs");
    assert_eq!(one.read("state.replaced"), "mine");
    two.act("demote", SUCCESS);
    one.with("replicas", "1").act("promote", SUCCESS);
}

#[test]
fn first_state_whose_promotion_failed_is_not_overwritten() {
    let cluster = CLUSTER.get();
    let name = "app/refused";
    let (one, two) = (Machine::new(&cluster, "n1", name).with("replicas", "5"), Machine::new(&cluster, "n2", name));
    one.write("mine");
    one.act("start", SUCCESS);
    one.refuse("promote", GENERIC, "cannot take app/refused over");
    two.write("theirs");
    two.act("start", SUCCESS);
    two.refuse("promote", GENERIC, "waits for the files on node n1");
    one.act("stop", SUCCESS);
    let one = one.with("replicas", "1");
    one.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    two.until_state("mine");
    assert_eq!(two.read("state.replaced"), "theirs");
}

#[test]
fn demotion_without_a_quorum_fails_and_the_stop_after_it_does_not() {
    let cluster = Cluster::start(3, 0);
    let one = Machine::new(&cluster, "n1", "app/alone").with("replicas", "1").with("CRM_meta_timeout", "5000");
    one.write("one");
    one.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    cluster.kill("n2");
    cluster.kill("n3");
    one.act("monitor", PROMOTED);
    one.write("two");
    one.refuse("demote", GENERIC, "the last changes of app/alone are not saved");
    one.act("monitor", PROMOTED);
    one.act("stop", SUCCESS);
    one.act("monitor", NOT_RUNNING);
    assert_eq!(one.read("state"), "two");
    assert!(!one.path("state.epoch").exists() && !one.path("run/cairn-state").exists(), "the stop left files behind");
}

#[test]
fn key_parameter_replaces_the_local_key() {
    let cluster = CLUSTER.get();
    let name = "app/keyed";
    let one = Machine::new(&cluster, "n1", name);
    let path = one.path("app.key");
    let issued = cluster.cairn("n1", ["key", "new", "keyed", "--on", name]).expect(0).json();
    fs::write(&path, issued["key"].as_str().unwrap()).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let one = one.with("key", path.to_str().unwrap());
    one.write("one");
    one.act("start", SUCCESS);
    one.act("promote", SUCCESS);
    one.act("monitor", PROMOTED);
    one.write("two");
    one.act("stop", SUCCESS);
    assert_eq!(head(&cluster, "n2", name), 2);

    cluster.cairn("n1", ["key", "rm", "keyed"]).expect(0);
    one.refuse("start", GENERIC, "does not know this key");

    // Without the parameter, a variable in Pacemaker's environment has no effect.
    let one = one.with("key", "");
    Run::of(one.command("start").env("CAIRN_KEY", &path)).expect(SUCCESS);
    one.act("promote", SUCCESS);
}

#[test]
fn each_kind_of_misconfiguration_has_its_ocf_exit_code() {
    let cluster = CLUSTER.get();
    let machine = || Machine::new(&cluster, "n1", "app/wrong");
    let wrong = [
        ("name", "", CONFIGURED),
        ("name", "../escape", CONFIGURED),
        ("name", "app//state", CONFIGURED),
        ("name", "-o", CONFIGURED),
        ("state", "", CONFIGURED),
        ("state", "state", CONFIGURED),
        ("state", "/", CONFIGURED),
        ("endpoint", "here:port", CONFIGURED),
        ("endpoint", "127.0.0.1:7420,", CONFIGURED),
        ("every", "soon", CONFIGURED),
        ("every", "99ms", CONFIGURED),
        ("every", "25h", CONFIGURED),
        ("replicas", "-1", CONFIGURED),
        ("lease", "999ms", CONFIGURED),
        ("lease", "61min", CONFIGURED),
        ("key", "app.key", CONFIGURED),
        // Errors that apply only to this machine.
        ("key", "/there/is/none", ARGS),
        ("state", "/there/is/none", ARGS),
        ("state", "/dev/null", ARGS),
        ("user", "there-is-none", ARGS),
        ("cairn", "/there/is/none", INSTALLED),
    ];
    for (parameter, value, code) in wrong {
        let machine = machine().with(parameter, value);
        for action in ["validate-all", "start", "monitor", "promote", "demote"] {
            let run = Run::of(&mut machine.command(action));
            assert_eq!(run.code, code, "{action} with {parameter}={value:?}: {run:?}");
            assert!(run.stderr.contains("ocf-exit-reason:"), "{run:?}");
        }
        // A probe and a stop must not fail on a machine that cannot run the resource.
        machine.act("stop", SUCCESS);
        machine.with("CRM_meta_interval", "0").act("monitor", NOT_RUNNING);
    }
    machine().act("migrate_to", UNIMPLEMENTED);

    // An unreachable node must not count as a fault of the machine, which would ban it. The instance waits and cannot
    // be promoted.
    let dead = machine().with("endpoint", "127.0.0.1:1").with("CRM_meta_timeout", "2000");
    dead.act("start", SUCCESS);
    dead.act("monitor", SUCCESS);
    dead.act("promote", GENERIC);
    dead.act("stop", SUCCESS);

    // The instance can be stopped even if the program disappears while it runs.
    let machine = machine();
    machine.write("one");
    machine.act("start", SUCCESS);
    machine.act("promote", SUCCESS);
    let gone = machine.with("cairn", "/there/is/none");
    gone.act("monitor", INSTALLED);
    gone.act("stop", SUCCESS);
    gone.with("CRM_meta_interval", "0").act("monitor", NOT_RUNNING);
}

#[test]
fn meta_data_is_valid_and_complete() {
    // `meta-data` is called without parameters.
    let xml = Run::of(Command::new(agent()).arg("meta-data")).expect(0).text();
    assert!(xml.starts_with("<?xml version=\"1.0\"?>\n"), "{xml}");
    let named = |tag: &str| -> Vec<&str> {
        let open = format!("<{tag} name=\"");
        xml.split(open.as_str()).skip(1).filter_map(|rest| rest.split('"').next()).collect()
    };
    assert_eq!(named("parameter"), PARAMETERS);
    for action in ACTIONS {
        assert!(named("action").contains(&action), "{action} is missing");
    }
    for role in ["Promoted", "Unpromoted"] {
        assert!(xml.contains(&format!("role=\"{role}\"")), "no monitor for role {role}");
    }
    // Check that the elements are properly nested.
    let mut open = Vec::new();
    for tag in xml.split('<').skip(1).filter_map(|rest| rest.split('>').next()) {
        let word = tag.trim_start_matches('/').split_whitespace().next().unwrap();
        match (tag.starts_with('/'), tag.ends_with('/') || tag.starts_with(['?', '!'])) {
            (true, _) => assert_eq!(open.pop(), Some(word)),
            (false, false) => open.push(word),
            (false, true) => {}
        }
    }
    assert!(open.is_empty(), "{open:?} are not closed");
    let page = agent().with_file_name("../../docs/install.md");
    let folder = Path::new(SCHEMAS);
    let page = fs::read_to_string(page).unwrap();
    for parameter in PARAMETERS {
        assert!(page.contains(&format!("| `{parameter}` |")), "docs/install.md does not document {parameter}");
    }

    let scratch = tempfile::tempdir().unwrap();
    let path = scratch.path().join("meta-data.xml");
    fs::write(&path, &xml).unwrap();
    for (option, rules) in [("--dtdvalid", "ra-api-1.dtd"), ("--relaxng", "metadata.rng")] {
        let rules = folder.join(rules);
        if !rules.exists() || !is_installed("xmllint") {
            skipped(format_args!("xmllint or {} is missing", rules.display()));
            continue;
        }
        let mut lint = Command::new("xmllint");
        lint.args(["--noout", "--nonet", option]).arg(&rules).arg(&path);
        Run::of(&mut lint).expect(0);
    }
}

/// Runs the tester of resource-agents. This also covers the shell functions that the agent uses when they are
/// installed.
#[test]
fn ocf_tester_passes() {
    if !is_installed("ocf-tester") || !is_installed("xmllint") {
        skipped("ocf-tester or xmllint is not installed");
        return;
    }
    let cluster = CLUSTER.get();
    // The tester requires the agent to be world-readable.
    let scratch = tempfile::tempdir().unwrap();
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let copy = scratch.path().join("cairn");
    fs::copy(agent(), &copy).unwrap();
    let machine = Machine::new(&cluster, "n1", "app/tester").with("lease", "10s");
    machine.write("one");
    let mut tester = Command::new("ocf-tester");
    tester.args(["-n", "state"]).env("HA_RSCTMP", machine.path("run"));
    for (name, value) in machine.parameters.iter().filter(|(name, _)| PARAMETERS.contains(name)) {
        tester.arg("-o").arg(format!("{name}={value}"));
    }
    let output = Run::of(tester.arg(&copy)).expect(0).text();
    assert!(output.contains("passed all tests"), "{output}");
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).exists())
}
