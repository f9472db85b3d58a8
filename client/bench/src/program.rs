//! Child processes that end with the benchmark.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::report::Report;
use cairn_store::proc::OWN_PROGRAM;
use rustix::process::{Pid, Signal, kill_process_group};

/// Time a process gets to exit after SIGTERM. It exceeds the ten seconds that `cairnd dev` gives its nodes.
const END_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks of whether it has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns `N` local ports that were free a moment ago.
pub(super) fn free_ports<const N: usize>() -> Result<[u16; N], Report> {
    let failed = |error: io::Error| Report::internal(format!("cannot find a free port: {error}"));
    // Keep every listener open until the end, so that no port is returned twice.
    let (mut held, mut ports) = (Vec::new(), [0; N]);
    for port in &mut ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
        *port = listener.local_addr().map_err(failed)?.port();
        held.push(listener);
    }
    Ok(ports)
}

/// A child process. Dropping it terminates the process and waits for it.
pub(super) struct Running {
    child: Child,
}

/// Returns a command for a peer that dies with this process, even after SIGKILL.
pub(super) fn tied(program: &Path) -> Command {
    let mut command = Command::new(OWN_PROGRAM);
    command.arg0("cairn").args(["ward", "--parent", &std::process::id().to_string(), "--"]).arg(program);
    command
}

/// Finds `cairnd` again after it has started the cluster.
pub(super) fn cairnd() -> Result<Box<Path>, Report> {
    find_cairnd("check that cairnd was not removed during the benchmark")
}

impl Running {
    /// Starts `command` in its own process group, so that Ctrl-C reaches only this process, which then stops the
    /// child.
    pub(super) fn spawn(command: &mut Command) -> Result<Self, Report> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        let failed = |error| Report::internal(format!("cannot start {name}: {error}"));
        child.map(|child| Self { child }).map_err(failed)
    }

    /// Starts a node from its configuration file.
    pub(super) fn node(config: &Path) -> Result<Self, Report> {
        let mut command = Command::new(cairnd()?.as_os_str());
        command.arg("start").arg("--config").arg(config);
        command.args(["--die-with-parent", &std::process::id().to_string()]);
        Self::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    pub(super) fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGTERM, and does not wait for the process to exit.
    pub(super) fn terminate(&mut self) {
        if !self.has_ended() {
            self.signal(Signal::TERM);
        }
    }

    fn signal(&self, signal: Signal) {
        // The child has not been reaped yet, so its id cannot have been reused.
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.terminate();
        let deadline = Instant::now() + END_TIMEOUT;
        while Instant::now() < deadline {
            if self.has_ended() {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}
