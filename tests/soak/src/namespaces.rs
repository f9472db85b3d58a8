//! Private mount and network namespaces for a soak. Everything created in them disappears with the last process, even
//! if the soak is killed.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::args::FaultKind;

/// Environment variable that marks the process inside the namespaces.
const APART: &str = "CAIRN_SOAK_APART";

/// Result of [`enter`].
pub(crate) enum Entered {
    /// This process runs the soak.
    Here,
    /// A child process ran the soak and exited with this code.
    Done(ExitCode),
    /// The namespaces cannot be created, for this reason.
    Impossible(String),
}

/// Runs this program (`own`) again in private namespaces, if the kind of fault needs them.
pub(crate) fn enter(trouble: &FaultKind, own: &Path) -> Entered {
    let wanted = trouble.apart();
    if wanted.is_empty() || std::env::var_os(APART).is_some() {
        return Entered::Here;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(wanted).args(["--propagation", "private", "--"]);
        command
    };
    let works = unshare().arg("true").output();
    if !works.is_ok_and(|output| output.status.success()) {
        return Entered::Impossible("a private mount namespace needs root and `unshare` from util-linux".into());
    }
    // Terminal signals reach both processes. Other senders know only the parent, which forwards the signal.
    let mut command = unshare();
    command.args(["setpriv", "--pdeathsig", "TERM"]).arg(own).args(std::env::args_os().skip(1)).env(APART, "1");
    let ended = command.spawn().and_then(|mut child| {
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            if cairn_tests::wait::pause(std::time::Duration::from_millis(100)).is_err() {
                let pid = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw);
                pid.map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::TERM));
                return child.wait();
            }
        }
    });
    match ended {
        Ok(status) => {
            let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1);
            Entered::Done(ExitCode::from(u8::try_from(code).unwrap_or(1)))
        }
        Err(error) => Entered::Impossible(format!("cannot run this program in private namespaces: {error}")),
    }
}

impl FaultKind {
    /// Returns the `unshare` flags for the namespaces that this kind of fault needs.
    fn apart(&self) -> &'static [&'static str] {
        match self {
            Self::Power(_) | Self::Full(_) => &["--mount"],
            Self::Partition(_) => &["--mount", "--net"],
            _ => &[],
        }
    }
}
