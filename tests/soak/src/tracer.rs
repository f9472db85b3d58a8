//! Fault injection with `strace`, which fails or delays system calls of a running process.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};
use cairn_tests::site::Host;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

/// Markers with which `strace` flags a failed and a delayed call.
const INJECTION_MARKERS: [&str; 2] = ["(INJECTED)", "(DELAYED)"];

/// An `strace` process that is attached to all threads of a node. It detaches when dropped.
pub(crate) struct Tracer {
    strace: Child,
    /// Output file of `strace`.
    trace: NamedTempFile,
}

impl Tracer {
    /// Starts `strace` on `host` and waits until it has attached.
    pub(crate) fn attach(host: &Host, calls: &str, what: &str) -> anyhow::Result<Self> {
        let pid = host.pid().context("the node is not running")?;
        let mut command = Command::new("strace");
        // `strace` reports on stderr when it has attached.
        let trace = NamedTempFile::new()?;
        command.arg("-f").arg("-o").arg(trace.path()).args(["-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={calls}:{what}"), "-p", &pid.to_string()]);
        let mut strace = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let stderr = BufReader::new(strace.stderr.take().context("piped")?);
        let mut stderr = stderr.lines().map_while(Result::ok);
        let Some(line) = stderr.find(|line| line.contains("attached") || line.contains("attach:")) else {
            let _ = strace.kill();
            let _ = strace.wait();
            bail!("strace did not attach to {}", host.name);
        };
        // Keep draining stderr, where `strace` reports new threads.
        std::thread::spawn(move || stderr.for_each(drop));
        anyhow::ensure!(line.contains("attached"), "strace: {line}");
        Ok(Self { strace, trace })
    }

    /// Detaches and returns the number of calls that were failed or delayed.
    pub(crate) fn detach(mut self) -> anyhow::Result<u64> {
        self.stop();
        let traced = BufReader::new(self.trace.reopen()?).lines().map_while(Result::ok);
        Ok(traced.filter(|line| INJECTION_MARKERS.iter().any(|mark| line.contains(mark))).count() as u64)
    }

    fn stop(&mut self) {
        if let Ok(None) = self.strace.try_wait() {
            if let Some(pid) = i32::try_from(self.strace.id()).ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::INT);
            }
            let _ = self.strace.wait();
        }
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Returns the reason to skip the soak if `strace` is unusable.
pub(crate) fn skip_reason() -> Option<String> {
    let works = Command::new("strace").args(["-o", "/dev/null", "-e", "inject=fsync:error=EIO", "true"]).output();
    let works = works.is_ok_and(|output| output.status.success());
    (!works).then(|| {
        "strace is missing or not allowed to trace: run apt-get install strace, and run the soak as root".into()
    })
}
