//! A running `cairn run` process and the events that it reports.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

use crate::run::Run;
use crate::wait::until;

/// Shell script of a test application. It prints its initial count, then increments the count in its state file,
/// which it replaces by a rename.
pub const COUNTER: &str = r#"
    n=$(cat "$CAIRN_STATE" 2>/dev/null || echo 0)
    echo "begins at $n in epoch $CAIRN_EPOCH with version $CAIRN_VERSION as $$"
    trap 'echo "ends at $(cat "$CAIRN_STATE")"; exit 0' TERM
    trap 'echo "hangs up"' HUP
    while :; do
        n=$((n + 1)); echo $n > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; sleep 0.1
    done
"#;

/// Number of an agent's lines that a failed test prints.
const TAIL_LINES: usize = 40;

/// An agent process. Dropping it kills the agent, and with it the agent's command.
pub struct Agent {
    child: Child,
    events: Arc<Mutex<Vec<Value>>>,
    output: Arc<Mutex<Vec<String>>>,
    readers: Vec<JoinHandle<()>>,
    seen: usize,
}

impl Agent {
    /// Starts the agent. `command` is `cairn run …` with `-o json`, as built by
    /// [`Cluster::command`](crate::Cluster::command).
    pub fn start(mut command: Command) -> Self {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("cairn starts");
        let events = Arc::default();
        let output = Arc::default();
        let keep = |line: String, events: &Mutex<Vec<Value>>| {
            let value = serde_json::from_str(&line).unwrap_or(Value::String(line));
            events.lock().unwrap_or_else(PoisonError::into_inner).push(value);
        };
        let readers = vec![
            read(child.stderr.take().expect("a pipe"), Arc::clone(&events), keep),
            read(child.stdout.take().expect("a pipe"), Arc::clone(&output), |line, output: &Mutex<Vec<String>>| {
                output.lock().unwrap_or_else(PoisonError::into_inner).push(line);
            }),
        ];
        Self { child, events, output, readers, seen: 0 }
    }

    /// Waits for the next event named `event` after the one that the previous call returned, and returns it.
    #[track_caller]
    pub fn until(&mut self, event: &str) -> Value {
        let events = Arc::clone(&self.events);
        let seen = self.seen;
        let (at, found) = until(&format!("the agent reports {event}: {:?}", self.all()), || {
            let events = events.lock().unwrap_or_else(PoisonError::into_inner);
            let at = events.iter().skip(seen).position(|line| line["event"] == event)?;
            Some((seen + at, events[seen + at].clone()))
        });
        self.seen = at + 1;
        found
    }

    /// Waits until the command prints a line that begins with `start`. Returns the rest of the last such line.
    #[track_caller]
    pub fn until_output(&self, start: &str) -> String {
        until(&format!("the command prints {start:?}: {:?}", self.all()), || {
            let output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
            output.iter().rev().find_map(|line| line.strip_prefix(start)).map(str::to_owned)
        })
    }

    /// Returns the lines that the command has printed to stdout.
    pub fn output(&self) -> Vec<String> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns how many events named `event` the agent has reported.
    pub fn count(&self, event: &str) -> usize {
        self.all().iter().filter(|line| line["event"] == event).count()
    }

    /// Returns everything that the agent has printed to stderr, one value per line.
    pub fn all(&self) -> Vec<Value> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the agent's process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Waits until the agent has started its guard, and returns the guard's process id.
    pub fn guard(&self) -> Pid {
        let path = format!("/proc/{0}/task/{0}/children", self.child.id());
        until("the guard has started", || {
            let children = std::fs::read_to_string(&path).unwrap_or_default();
            children.split_whitespace().next()?.parse().ok().and_then(Pid::from_raw)
        })
    }

    /// Sends a signal to the agent.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the agent is running");
    }

    /// Kills the agent and waits for it to exit.
    pub fn kill(&mut self) {
        self.child.kill().expect("the agent is running");
        self.child.wait().expect("a child");
    }

    /// Waits for the agent to exit, and returns its exit code and output.
    pub fn end(mut self) -> Run {
        let status = until("the agent exits", || self.child.try_wait().expect("a child"));
        self.readers.drain(..).for_each(|reader| drop(reader.join()));
        // Put errors first, because [`Run::error`] parses the first JSON line.
        let (errors, notes): (Vec<Value>, Vec<Value>) =
            self.all().into_iter().partition(|line| line.get("error").is_some());
        let lines: Vec<String> = errors.iter().chain(&notes).map(ToString::to_string).collect();
        let stdout = self.output().join("\n").into_bytes();
        Run::from(std::process::Output { status, stdout, stderr: lines.join("\n").into_bytes() })
    }
}

impl Drop for Agent {
    #[allow(clippy::print_stderr, reason = "prints the agent's last lines when a test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let lines = self.all();
            for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
                eprintln!("agent {}: {line}", self.child.id());
            }
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the arguments of `cairn run` for `name` and `state`, with a shell script as the command.
pub fn words<'a>(name: &'a str, state: &'a Path, more: &[&'a str], script: &'a str) -> Vec<&'a OsStr> {
    let mut words: Vec<&OsStr> = vec!["run".as_ref(), name.as_ref(), "--state".as_ref(), state.as_ref()];
    words.extend(more.iter().map(|word| OsStr::new(*word)));
    words.extend(["--", "sh", "-c", script].map(OsStr::new));
    words
}

/// Waits until a process has exited. A zombie counts as exited.
pub fn until_gone(pid: Pid) {
    until("the process has exited", || is_gone(pid).then_some(()));
}

/// Returns whether a process has exited. A zombie counts as exited.
pub fn is_gone(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    test_kill_process(pid).is_err() || stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z'))
}

/// Parses the last word of `text` as a process id.
pub fn process(text: &str) -> Pid {
    let number = text.split_whitespace().last().and_then(|word| word.parse().ok());
    number.and_then(Pid::from_raw).unwrap_or_else(|| panic!("no process id in {text:?}"))
}

fn read<T: Send + Sync + 'static>(
    pipe: impl Read + Send + 'static,
    kept: Arc<T>,
    keep: impl Fn(String, &T) + Send + 'static,
) -> JoinHandle<()> {
    std::thread::spawn(move || BufReader::new(pipe).lines().map_while(Result::ok).for_each(|line| keep(line, &kept)))
}
