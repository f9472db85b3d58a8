//! Pauses under bad conditions: the command never stays stopped, a dropped cut is reported, and the newest version
//! stays whole.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_tests::account::Account;
use cairn_tests::agent::{Agent, is_gone, process, until_gone, words};
use cairn_tests::confined::wrapped;
use cairn_tests::mounts::Mount;
use cairn_tests::peer::Peer;
use cairn_tests::wait::{WAIT_TIMEOUT, until};
use cairn_tests::{Cluster, Run, Shared, files, skipped};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde_json::Value;

static CLUSTER: Shared = Shared::new(1, 0);

/// Writes a rising count in place to three open files, in turn. Scripts find this text in `$WRITER`.
const WRITER: &str = r#"
    cd "$CAIRN_STATE"
    exec 3<> first 4<> middle 5<> second
    trap 'echo resumed' CONT
    echo "writer $$"
    n=$(cat second)
    while :; do
        n=$((n + 1))
        echo $n 1<> first; echo $n 1<> middle; sleep 0.01; echo $n 1<> second
    done
"#;

/// Runs the writer beside a process that cannot be stopped from the creation of `$FOLDER/block` until a write to
/// `$FOLDER/fifo`. `posix_spawn` uses vfork, and its child opens the FIFO before it executes the program.
const BESIDE_VFORK: &str = r#"
    mkfifo "$FOLDER/fifo"
    python3 -c 'if True:
        import os, sys, time
        while not os.path.exists(sys.argv[1] + "/block"):
            time.sleep(0.05)
        action = (os.POSIX_SPAWN_OPEN, 0, sys.argv[1] + "/fifo", os.O_RDONLY, 0)
        os.posix_spawn("/bin/true", ["true"], {}, file_actions=[action])
    ' "$FOLDER" &
    eval "$WRITER"
"#;

/// Size of the file `middle` in most tests, in bytes.
const SMALL: u64 = 1 << 20;
/// Size of the file `middle` that makes a pause long enough to be seen, in bytes.
const LARGE: u64 = 32 << 20;
/// A limit that no pause reaches, even on a busy machine.
const NO_LIMIT: [&str; 2] = ["--pause-max", "1m"];

/// A name, and a state with the files of [`WRITER`].
struct App {
    cluster: Arc<Cluster>,
    name: &'static str,
    home: PathBuf,
    state: PathBuf,
}

impl App {
    fn new(name: &'static str, bytes: u64) -> Self {
        let cluster = CLUSTER.get();
        let home = cluster.scratch().join(name);
        Self::with(cluster, name, home, bytes)
    }

    fn with(cluster: Arc<Cluster>, name: &'static str, home: PathBuf, bytes: u64) -> Self {
        let state = home.join("state");
        fs::create_dir_all(&state).unwrap();
        fs::write(state.join("first"), "0\n").unwrap();
        fs::write(state.join("second"), "0\n").unwrap();
        fs::write(state.join("middle"), [&b"0\n"[..], &vec![b'x'; bytes as usize]].concat()).unwrap();
        Self { cluster, name, home, state }
    }

    /// Completes a `cairn` command without arguments to one that runs `script`.
    fn command(&self, mut cairn: Command, more: &[&str], script: &str) -> Command {
        let flags = [&["--every", "200ms", "--lease", "5m", "--replicas", "0"], more].concat();
        cairn.args(words(self.name, &self.state, &flags, script)).env("WRITER", WRITER).env("FOLDER", &self.home);
        cairn
    }

    fn cairn(&self) -> Command {
        self.cluster.command("n1", [""; 0])
    }

    fn start(&self, more: &[&str], script: &str) -> Agent {
        Agent::start(self.command(self.cairn(), more, script))
    }

    /// Loads the newest version, and returns its path.
    fn load(&self) -> PathBuf {
        let out = self.home.join("loaded");
        Run::of(self.cairn().args(["load", self.name, "--force", "--out"]).arg(&out)).expect(0);
        out
    }

    /// Asserts that the newest version shows the writer's files at one instant, and returns its count.
    #[track_caller]
    fn assert_whole(&self) -> u64 {
        let loaded = self.load();
        let [first, middle, second] = ["first", "middle", "second"].map(|file| count_in(&loaded.join(file)));
        assert!(first >= middle && middle >= second && first <= second + 1, "{first}, {middle}, {second}");
        second
    }

    /// Waits until the writer makes progress, and returns its count.
    #[track_caller]
    fn until_progress(&self) -> u64 {
        let count = || count_in(&self.state.join("second"));
        let before = count();
        until("the writer makes progress", || Some(count()).filter(|count| *count > before))
    }

    /// Waits for `cuts` whole cuts, each with progress of the writer.
    #[track_caller]
    fn until_whole_cuts(&self, agent: &Agent, cuts: usize) {
        for _ in 0..cuts {
            let count = self.until_progress();
            until(&format!("a cut has the count {count}"), || {
                until_cut(agent);
                (self.assert_whole() >= count).then_some(())
            });
        }
    }

    /// Asserts that cuts of the agent's command are whole, and that they do not disturb it.
    #[track_caller]
    fn assert_undisturbed(&self, agent: &Agent) {
        agent.until_output("writer ");
        self.until_whole_cuts(agent, 3);
        let labels = self.cluster.show("n1", self.name)["labels"].take();
        assert_eq!(labels["cut-after"], "1", "{labels}");
        let counts = (agent.count("started"), agent.count("ended"), lines_with(agent, "no cut").len());
        assert_eq!(counts, (1, 0, 0));
    }
}

/// A process of the test. Dropping it kills the process, so that a failed test leaves none stopped.
struct Process {
    pid: Pid,
    handle: OwnedFd,
}

impl Process {
    /// Returns the process whose id the command prints after `start`.
    fn printed(agent: &Agent, start: &str) -> Self {
        let pid = process(&agent.until_output(start));
        Self { pid, handle: pidfd_open(pid, PidfdFlags::empty()).unwrap() }
    }

    fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(&self.handle, signal);
    }

    fn is_stopped(&self) -> bool {
        is_stopped(self.pid)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// The processes of an agent that is suspended in the middle of a pause.
struct Paused {
    /// The command, its child, and a child in its own session.
    command: [Process; 3],
    guard: Process,
    agent: Agent,
    app: App,
}

impl Paused {
    fn new(name: &'static str, more: &[&str]) -> Self {
        let script = r#"
            echo "guard $PPID"
            sleep 1000 & echo "child $!"
            setsid sh -c 'echo "session $$"; exec sleep 1000' &
            eval "$WRITER"
        "#;
        let app = App::new(name, LARGE);
        let agent = app.start(more, script);
        let command = ["writer ", "child ", "session "].map(|start| Process::printed(&agent, start));
        let guard = Process::printed(&agent, "guard ");
        until_cut(&agent);
        let is_paused = || command.iter().all(Process::is_stopped);
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no pause was seen");
            if is_paused() {
                agent.signal(Signal::STOP);
                until("the agent is suspended", || is_stopped(agent.pid()).then_some(()));
                if is_paused() {
                    return Self { command, guard, agent, app };
                }
                agent.signal(Signal::CONT);
            }
            // A pause can be shorter than the interval of `until`.
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[track_caller]
    fn until_command_is_gone(&self) {
        until("the command has exited", || self.command.iter().all(|process| is_gone(process.pid)).then_some(()));
    }
}

fn is_stopped(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
}

/// Returns the number in the first line of a file.
#[track_caller]
fn count_in(path: &Path) -> u64 {
    let text = fs::read_to_string(path).unwrap();
    text.lines().next().and_then(|line| line.parse().ok()).unwrap_or_else(|| panic!("{path:?} has no count"))
}

/// Returns the agent's lines that contain `text`.
fn lines_with(agent: &Agent, text: &str) -> Vec<String> {
    agent.all().iter().map(Value::to_string).filter(|line| line.contains(text)).collect()
}

/// Waits until one more cut is saved.
#[track_caller]
fn until_cut(agent: &Agent) {
    let cuts = || lines_with(agent, ", after a pause of ").len();
    let before = cuts();
    until("a cut is saved", || (cuts() > before).then_some(()));
}

/// Waits until the agent has reported a dropped cut with this cause.
#[track_caller]
fn until_dropped_cut(agent: &Agent, cause: &str) {
    let is_reported = || lines_with(agent, "no cut").iter().any(|line| line.contains(cause));
    until(&format!("a cut is dropped with {cause:?}"), || is_reported().then_some(()));
}

/// Waits until the writer has been resumed `times` more times.
#[track_caller]
fn until_resumed(agent: &Agent, times: usize) {
    let count = || agent.output().iter().filter(|line| *line == "resumed").count();
    let wanted = count() + times;
    until("the writer is resumed", || (count() >= wanted).then_some(()));
}

#[test]
fn large_quiet_directory_is_cut_without_a_walk_and_no_change_is_missed() {
    let app = App::new("quiet", SMALL);
    (0..1100).for_each(|number| fs::write(app.state.join(format!("closed-{number}")), "").unwrap());
    let mut command = app.command(app.cairn(), &NO_LIMIT, r#"eval "$WRITER""#);
    command.env("CAIRN_LOG", "cairn_client_host=debug");
    let agent = Agent::start(command);
    until("a pause needs no walk", || lines_with(&agent, "needed no walk").pop());
    app.until_whole_cuts(&agent, 2);
    fs::write(app.state.join("closed-7"), "7\n").unwrap();
    app.until_whole_cuts(&agent, 1);
    assert_eq!(count_in(&app.load().join("closed-7")), 7);
}

#[test]
fn command_ends_if_the_agent_is_killed_during_a_pause() {
    let mut paused = Paused::new("agent-killed", &NO_LIMIT);
    paused.agent.kill();
    paused.until_command_is_gone();
    paused.app.assert_whole();
}

#[test]
fn command_is_restarted_if_the_guard_is_killed_during_a_pause() {
    let mut paused = Paused::new("guard-killed", &NO_LIMIT);
    paused.guard.signal(Signal::KILL);
    paused.agent.signal(Signal::CONT);
    paused.until_command_is_gone();
    paused.agent.until("restarting");
    paused.app.assert_whole();
    paused.app.until_whole_cuts(&paused.agent, 1);
}

#[test]
fn no_process_stays_stopped_if_agent_and_guard_are_killed_during_a_pause() {
    let mut paused = Paused::new("both-killed", &NO_LIMIT);
    // The agent is suspended, so neither can react to the end of the other.
    paused.guard.signal(Signal::KILL);
    until_gone(paused.guard.pid);
    paused.agent.kill();
    for (process, name) in paused.command.iter().zip(["the command", "its child", "its child in another session"]) {
        until(&format!("{name} runs or has exited"), || (!process.is_stopped()).then_some(()));
    }
    paused.app.assert_whole();
}

#[test]
fn guard_resumes_the_command_if_the_agent_hangs_during_a_pause() {
    let paused = Paused::new("agent-hangs", &[]);
    paused.app.until_progress();
    until("all processes run", || (!paused.command.iter().any(Process::is_stopped)).then_some(()));
    paused.agent.signal(Signal::CONT);
    paused.app.until_whole_cuts(&paused.agent, 1);
    assert_eq!(paused.agent.count("started"), 1);
}

#[test]
fn process_that_cannot_be_stopped_is_reported_and_cuts_continue_after_it() {
    if Peer::command("python3").is_none() {
        return;
    }
    let app = App::new("vfork", SMALL);
    let agent = app.start(&["--pause-max", "500ms"], BESIDE_VFORK);
    until_cut(&agent);
    fs::write(app.home.join("block"), "").unwrap();
    until_dropped_cut(&agent, "cannot be stopped");
    app.until_progress();
    app.assert_whole();
    fs::write(app.home.join("fifo"), "").unwrap();
    app.until_whole_cuts(&agent, 1);
    assert_eq!(agent.count("started"), 1);
}

#[test]
fn state_too_large_for_the_pause_limit_is_reported_once_and_the_command_runs_on() {
    let app = App::new("too-large", LARGE);
    let agent = app.start(&["--pause-max", "1ms"], WRITER);
    until_dropped_cut(&agent, "--pause-max");
    until_resumed(&agent, 3);
    app.until_progress();
    app.assert_whole();
    // On a busy machine, 1 ms may not even suffice to stop the command. That is another cause.
    let mut reports = lines_with(&agent, "no cut");
    reports.retain(|line| !line.contains("cannot be stopped"));
    assert!(reports.len() <= 1 && agent.count("started") == 1, "{reports:?}");
}

#[test]
fn writer_outside_the_command_is_reported() {
    let app = App::new("outside", LARGE);
    let mut agent = app.start(&NO_LIMIT, "exec sleep 1000");
    agent.until("started");
    let mut writer = Command::new("sh");
    let _writer = Peer::start(writer.args(["-c", WRITER]).env("CAIRN_STATE", &app.state).stdout(Stdio::null()));
    until_dropped_cut(&agent, "outside the command");
    app.assert_whole();
}

#[test]
fn sqlite_with_a_writer_outside_the_command_is_still_saved() {
    for (name, is_file) in [("outside-database", true), ("outside-directory", false)] {
        let mut app = App::new(name, 0);
        app.state = app.home.join("databases");
        fs::create_dir(&app.state).unwrap();
        let path = files::sqlite(&app.state, "app.db", 1000);
        if is_file {
            app.state.clone_from(&path);
        }
        let database = rusqlite::Connection::open(&path).unwrap();
        database.execute_batch("PRAGMA journal_mode = wal; PRAGMA synchronous = off").unwrap();
        let mut agent = app.start(&NO_LIMIT, "exec sleep 1000");
        agent.until("started");

        let insert = || database.execute("INSERT INTO account (owner, balance) VALUES ('outside', 0)", []).unwrap();
        insert();
        let wanted = agent.count("saved") + 3;
        let start = Instant::now();
        while agent.count("saved") < wanted {
            assert!(start.elapsed() < WAIT_TIMEOUT, "{name} is not saved");
            insert();
            std::thread::sleep(Duration::from_micros(200));
        }
        let loaded = if is_file { app.load() } else { app.load().join("app.db") };
        let (integrity, rows) = files::sqlite_check(&loaded);
        assert!(integrity == "ok" && rows > 1000, "{name}: {integrity}, {rows} rows");
    }
}

#[test]
fn full_spool_is_reported_and_cuts_continue_once_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Mount::small(&dir.path().join("disk"), 160 << 20) else { return };
    let cluster = Cluster::start_in(tempfile::tempdir_in(dir.path().join("disk")).unwrap(), 1, 0);
    let app = App::with(Arc::new(cluster), "full", dir.path().join("home"), 0);
    let agent = app.start(&NO_LIMIT, WRITER);
    until_cut(&agent);

    let filler = disk.fill("filler", 4 << 20);
    let large = files::random(&app.home, "large", 8 << 20, 1);
    fs::rename(large, app.state.join("large")).unwrap();
    until_dropped_cut(&agent, "No space");
    app.until_progress();
    app.assert_whole();

    fs::remove_file(filler).unwrap();
    app.until_whole_cuts(&agent, 1);
    files::same(&app.load().join("large"), &app.state.join("large"));
    assert_eq!(agent.count("started"), 1);
}

#[test]
fn files_that_vanish_and_are_renamed_all_the_time_are_saved_as_of_one_instant() {
    const TOKENS: usize = 20;
    /// Moves each token between two directories, under a new name each time.
    const MOVER: &str = r#"if True:
        import itertools, os, shutil, time
        os.chdir(os.environ["CAIRN_STATE"])
        paths = ["left/" + name for name in os.listdir("left")]
        for step in itertools.count():
            token = step % len(paths)
            target = ["right/", "left/"][step // len(paths) % 2] + str(step)
            os.rename(paths[token], target)
            paths[token] = target
            os.makedirs(f"scratch-{step}/inner")
            open(f"scratch-{step}/inner/file", "w").close()
            shutil.rmtree(f"scratch-{step - 1}", ignore_errors=True)
            time.sleep(0.001)
    "#;
    if Peer::command("python3").is_none() {
        return;
    }
    let app = App::new("renames", SMALL);
    let sides = ["left", "right"];
    sides.iter().for_each(|side| fs::create_dir(app.state.join(side)).unwrap());
    (0..TOKENS).for_each(|token| fs::write(app.state.join(format!("left/{token}")), token.to_string()).unwrap());
    let mut command = app.command(app.cairn(), &NO_LIMIT, r#"python3 -c "$MOVER" & eval "$WRITER""#);
    command.env("MOVER", MOVER);
    let agent = Agent::start(command);
    until("a token has moved", || (!files::names(&app.state.join("right")).is_empty()).then_some(()));

    for _ in 0..8 {
        app.until_whole_cuts(&agent, 1);
        let loaded = app.load();
        let entries = sides.iter().flat_map(|side| fs::read_dir(loaded.join(side)).unwrap());
        let mut tokens: Vec<u64> = entries.map(|entry| count_in(&entry.unwrap().path())).collect();
        tokens.sort_unstable();
        assert!(tokens.iter().copied().eq(0..TOKENS as u64), "{tokens:?}");
        let names = files::names(&loaded);
        assert!((1..=2).contains(&names.iter().filter(|name| name.starts_with("scratch")).count()), "{names:?}");
    }
    app.assert_undisturbed(&agent);
}

#[test]
fn command_that_keeps_starting_short_lived_children_is_cut() {
    // Each write comes from a new process, whose parent exits at once. `cat` waits for the end of that process.
    let script = r#"
        cd "$CAIRN_STATE"
        exec 3<> first
        echo "writer $$"
        while :; do /bin/true; done &
        n=0
        while :; do
            n=$((n + 1))
            for file in first middle second; do
                (setsid sh -c "echo $n 4>&1 1<> $file" &) | cat
            done
        done
    "#;
    let app = App::new("children", SMALL);
    app.assert_undisturbed(&app.start(&NO_LIMIT, script));
}

#[test]
fn command_under_su_survives_pauses() {
    let Some(account) = Peer::command("su").and_then(|_| Account::named("nobody")) else { return };
    let app = App::new("su", SMALL);
    account.admit(&app.cluster, &app.home);
    app.assert_undisturbed(&app.start(&NO_LIMIT, r#"exec su -s /bin/sh -c "$WRITER" nobody"#));
}

#[test]
fn shell_with_job_control_survives_pauses() {
    if Peer::command("bash").is_none() {
        return;
    }
    let app = App::new("job-control", SMALL);
    // The shell would continue to `exit` if it saw its job stop.
    app.assert_undisturbed(&app.start(&NO_LIMIT, r#"exec bash -c 'set -m; sh -c "$WRITER"; exit 9'"#));
}

#[test]
fn process_that_was_stopped_before_a_pause_stays_stopped() {
    let script = r#"
        sh -c 'kill -STOP $$; echo continued' &
        until grep -q ') T' /proc/$!/stat; do sleep 0.01; done
        echo "stopped $!"
        eval "$WRITER"
    "#;
    let app = App::new("stopped", SMALL);
    let agent = app.start(&NO_LIMIT, script);
    let stopped = Process::printed(&agent, "stopped ");
    app.assert_undisturbed(&agent);
    assert!(stopped.is_stopped() && !agent.output().contains(&"continued".to_owned()), "{:?}", agent.output());
}

#[test]
fn health_check_does_not_fail_during_a_pause_that_exceeds_its_time_out() {
    let check = r#"
        count=$(cat "$CAIRN_STATE/second")
        while [ "$(cat "$CAIRN_STATE/second")" = "$count" ]; do sleep 0.02; done
        echo >> "$FOLDER/healthy"
    "#;
    if Peer::command("python3").is_none() {
        return;
    }
    let app = App::new("health", SMALL);
    // The pause lasts until its limit, in which two checks would time out.
    let flags = ["--pause-max", "7s", "--health", check, "--health-every", "1500ms", "--health-failures", "2"];
    let agent = app.start(&flags, BESIDE_VFORK);
    let successes = || fs::read(app.home.join("healthy")).unwrap_or_default().len();
    until("a health check has succeeded", || (successes() > 0).then_some(()));
    fs::write(app.home.join("block"), "").unwrap();
    until_dropped_cut(&agent, "cannot be stopped");
    let wanted = successes() + 2;
    until("two more health checks have succeeded", || (successes() >= wanted).then_some(()));
    assert_eq!((agent.count("started"), agent.count("stopping")), (1, 0));
    app.assert_whole();
}

#[test]
fn agent_of_an_ordinary_user_takes_cuts() {
    let Some(account) = Account::named("nobody") else { return };
    let app = App::new("ordinary", SMALL);
    account.admit(&app.cluster, &app.home);
    let cairn = account.cairn(&app.cluster, "n1", &app.home);
    app.assert_undisturbed(&Agent::start(app.command(cairn, &NO_LIMIT, WRITER)));
}

#[test]
fn agent_that_is_process_1_takes_cuts() {
    const CONTAINER: [&str; 4] = ["unshare", "--pid", "--mount-proc", "--kill-child"];
    if !wrapped(&CONTAINER, &Command::new("true")).output().is_ok_and(|output| output.status.success()) {
        return skipped("cannot create a PID namespace (needs root and util-linux)");
    }
    let app = App::new("process-1", SMALL);
    let script = r#"echo "process 1 is $(cat /proc/1/comm)"; eval "$WRITER""#;
    let agent = Agent::start(app.command(wrapped(&CONTAINER, &app.cairn()), &NO_LIMIT, script));
    assert_eq!(agent.until_output("process 1 is "), "cairn");
    app.assert_undisturbed(&agent);
}
