//! The flags that say what an agent runs, and their checks.
//!
//! For a container, a Compose project or a unit, the guard's command is `cairn supervise`. That process only calls the
//! engine or systemd. The guard freezes and fences the application through its [`Slice`].

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::tree::Owner;
use cairn_client_guard::address::{self, Address};
use cairn_client_guard::args::find_user;
use cairn_client_guard::child::Program;
use cairn_client_guard::lock::Lock;
use cairn_client_guard::slice::{Slice, Tenant};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::status_file::ADDRESSES_MAX;
use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::values::path;
use cairn_store::name::Name;
use cairn_store::proc::{OWN_PROGRAM, Process};
use nix::unistd::{Uid, User};
use rustix::process::Pid;
use tokio::time::{Instant, sleep, timeout};

/// The variable in which a service's unit has the checksum of its arguments.
pub const CHECKSUM_VARIABLE: &str = "CAIRN_SERVICE_CHECKSUM";
/// Longest wait for the killed processes of a slice.
const FENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which the address of a killed agent is checked until it expires.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ENGINES: [&str; 5] = ["docker", "podman", "nerdctl", "docker-compose", "podman-compose"];
/// The commands with which the client of an engine waits for containers.
const WAITING: [&str; 6] = ["run", "start", "up", "wait", "attach", "logs"];
/// Podman's monitor, which stays behind for a container in another cgroup.
const MONITOR: &str = "conmon";
/// Programs that only start others.
const WRAPPERS: [&str; 12] =
    ["sudo", "doas", "su", "runuser", "env", "nice", "ionice", "nohup", "timeout", "sh", "bash", "dash"];
/// Programs with which a script only waits, or passes output on.
const BYSTANDERS: [&str; 10] =
    ["sleep", "tail", "cat", "tee", "logger", "systemd-cat", "grep", "sed", "mawk", "gawk"];
pub(super) const UNFENCED: &str =
    "the agent can neither pause nor stop this command's containers: add --container or --compose";

/// The application of `cairn run`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("managed").conflicts_with_all(["user", "cgroup", "stop_signal"]))]
pub struct ProgramArgs {
    /// Run the command as this user, who is also the default of --owner. The agent and its hooks stay root.
    #[arg(long, value_name = "USER", value_parser = find_user)]
    pub user: Option<User>,
    /// IP address that follows the application, such as 10.0.0.50/24. Needs a lease of at least 5s. Can be repeated.
    #[arg(long, value_name = "IP[/BITS]")]
    pub address: Vec<Address>,
    /// Control the container that CMD starts, which must be `docker run` or `podman run`.
    #[arg(long, group = "managed")]
    pub container: bool,
    /// Run the Compose project in this directory, instead of CMD.
    #[arg(long, value_name = "DIR", group = "managed", conflicts_with = "command", value_parser = path())]
    pub compose: Option<PathBuf>,
    /// Run this service of systemd, instead of CMD. `cairn service add` prepares it.
    #[arg(long, value_name = "UNIT", group = "managed", conflicts_with = "command")]
    pub unit: Option<String>,
    /// Create a cgroup for processes that another daemon starts for CMD, and pause and kill them with it. CMD receives
    /// the cgroup's directory in CAIRN_CGROUP.
    #[arg(long)]
    pub cgroup: bool,
    /// Writable mount of a container that need not be saved, such as a cache: a volume's name, a path of the host, or
    /// the path of an anonymous volume in its container. Can be repeated.
    #[arg(long, value_name = "MOUNT", value_parser = path())]
    pub disposable: Vec<PathBuf>,
    /// Command to run. It must stay in the foreground, and receives CAIRN_NAME, CAIRN_EPOCH, CAIRN_VERSION,
    /// CAIRN_STATE and CAIRN_ENDPOINTS.
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

impl ProgramArgs {
    /// Checks that the application could start, so that a mistake shows before the name is claimed.
    pub fn check(&self, lease: Duration) -> Result<(), Report> {
        self.command.first().map(|program| find_program(program)).transpose()?;
        if self.address.len() > ADDRESSES_MAX {
            let message = format!("an application has at most {ADDRESSES_MAX} addresses");
            return Err(Report::invalid(message, "omit some --address"));
        }
        for address in &self.address {
            if lease < address::LEASE_MIN {
                let message =
                    format!("--address needs a lease of at least {:?} to expire in time", address::LEASE_MIN);
                return Err(Report::invalid(message, "raise --lease"));
            }
            address.interface().map_err(|error| unusable(*address, &error.to_string()))?;
        }
        Ok(())
    }

    /// Checks that this process has the privileges that the flags need.
    pub(super) fn check_rights(&self) -> Result<(), Report> {
        let own = Uid::effective();
        let is_capable =
            || rustix::thread::capabilities(None).is_ok_and(|it| it.effective.contains(address::CAPABILITIES));
        let message = if !own.is_root() && self.tenant().is_some() {
            "only root can fence containers, units and cgroups"
        } else if !own.is_root() && self.user.as_ref().is_some_and(|user| user.uid != own) {
            "only root can run a command as another user"
        } else if !self.address.is_empty() && !is_capable() {
            "--address needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW"
        } else {
            return Ok(());
        };
        Err(Error::new(Code::Denied, message).hint("run this command with sudo").into())
    }

    fn tenant(&self) -> Option<Tenant> {
        let containers = (self.container || self.compose.is_some()).then_some(Tenant::Containers);
        containers.or(self.unit.as_ref().map(|_| Tenant::Unit)).or(self.cgroup.then_some(Tenant::Custom))
    }

    /// Returns whether the flags or the command show that the application runs in containers.
    pub fn has_containers(&self) -> bool {
        self.tenant() == Some(Tenant::Containers) || starts_containers(&self.command)
    }

    /// Returns the application's slice, if it needs one. `state` is absolute.
    pub fn slice(&self, name: &Name, state: &Path) -> Option<Slice> {
        Some(Slice::new(name, state, self.tenant()?))
    }

    /// Returns the owner that `--user` implies.
    pub(super) fn owner(&self) -> Option<Owner> {
        self.user.as_ref().and_then(|user| format!("{}:{}", user.uid, user.gid).parse().ok())
    }

    /// Returns the part of the guard's settings that these flags decide.
    pub(super) fn into_program(self, name: &Name, state: &Path) -> Program {
        let slice = self.slice(name, state);
        let mut command: Vec<OsString> = Vec::new();
        if let Some(slice) = slice.as_ref().filter(|slice| slice.is_managed()) {
            command.extend([OWN_PROGRAM.into(), "supervise".into(), state.into()]);
            command.extend(slice.flags().map(Into::into));
            command.extend(self.compose.into_iter().flat_map(|dir| ["--compose".into(), dir.into()]));
            command.extend(self.unit.map(|unit| format!("--unit={unit}").into()));
            command.extend(self.address.iter().map(|address| format!("--address={}", address.ip()).into()));
            command.extend(
                self.disposable
                    .iter()
                    .map(|mount| [OsStr::new("--disposable="), mount.as_ref()].into_iter().collect()),
            );
            command.push("--".into());
        }
        command.extend(self.command);
        Program {
            command,
            user: self.user.map(|user| user.name),
            addresses: self.address,
            slice,
            ..Program::default()
        }
    }
}

/// Returns whether a command line appears to start containers, also through a wrapper such as `sudo` or `sh -c`.
pub fn starts_containers(command: &[OsString]) -> bool {
    let words = command.iter().filter_map(|word| word.to_str()).flat_map(str::split_whitespace);
    words.clone().next().is_some_and(|first| is_engine(first.as_ref()) || is_wrapper(first.as_ref()))
        && words.skip_while(|word| !is_engine(word.as_ref())).any(|word| ["run", "start", "up"].contains(&word))
}

/// Returns whether a program is the client of a container engine.
pub fn is_engine(program: &Path) -> bool {
    ENGINES.iter().any(|name| program.ends_with(name))
}

/// Returns whether a program only starts others, as a shell does.
pub fn is_wrapper(program: &Path) -> bool {
    WRAPPERS.iter().any(|name| program.ends_with(name))
}

/// Returns whether these processes are only a script that waits for containers. An application that runs containers
/// for its own work, such as a build server, is more than that.
pub fn is_container_script(processes: &[Pid]) -> bool {
    let is_waiting = |process: Process| {
        let line = process.read("cmdline").unwrap_or_default();
        process.name().is_some_and(|name| name == MONITOR) || line.split(['\0', ' ']).any(|it| WAITING.contains(&it))
    };
    !has_own_program(processes) && workers(processes).any(is_waiting)
}

/// Returns whether these processes do more than start others, wait, or call an engine.
pub fn has_own_program(processes: &[Pid]) -> bool {
    let is_other = |name: String| name != MONITOR && !ENGINES.contains(&name.as_str());
    workers(processes).any(|process| process.name().is_some_and(is_other))
}

/// Leaves out the wrappers and bystanders. A script's process has the script's name, so this checks its program.
fn workers(processes: &[Pid]) -> impl Iterator<Item = Process> {
    processes.iter().map(|pid| Process::of(pid.as_raw_nonzero())).filter(|process| {
        let program = process.path("exe").read_link().unwrap_or_default();
        // An upgrade replaces the file of a program that runs.
        let program = Path::new(program.to_str().unwrap_or_default().trim_end_matches(" (deleted)"));
        !WRAPPERS.iter().chain(&BYSTANDERS).any(|name| program.ends_with(name))
    })
}

/// Ends what a killed agent has left running, before the state is touched. The caller must hold the state's lock.
/// Returns the lock of the slice.
pub(super) async fn clear_leftovers(program: &Program) -> Result<Option<Lock>, Report> {
    let mut lock = None;
    if let Some(slice) = &program.slice {
        slice.create().map_err(Report::io(format!("cannot create the cgroup {}", slice.unit())))?;
        lock = Lock::take(&slice.lock_file()).map_err(Report::io("cannot lock the cgroup"))?;
        fence(slice).await?;
    }
    // An address that does not expire belongs to another program, and the guard would remove it.
    let expired_at = Instant::now() + address::LIFETIME_MAX + 2 * address::EXPIRY_DELAY_MAX;
    for address in &program.addresses {
        while address.is_here().map_err(Report::io("cannot list this machine's addresses"))? {
            if expired_at <= Instant::now() {
                return Err(unusable(*address, "this machine already has it"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(lock)
}

pub(super) async fn fence(slice: &Slice) -> Result<(), Report> {
    let message = format!("the killed processes of {} have not exited within {FENCE_TIMEOUT:?}", slice.unit());
    let stuck = Error::unavailable(message).hint("find them with `systemd-cgls`");
    timeout(FENCE_TIMEOUT, slice.until_fenced()).await.map_err(|_| stuck.into())
}

fn unusable(address: Address, why: &str) -> Report {
    let hint = "choose an unused address of the machines' network; see `ip address`";
    Report::invalid(format!("cannot use the address {}: {why}", address.ip()), hint)
}

/// Returns the file of a program, after checking that it is executable.
pub fn find_program(program: &OsStr) -> Result<PathBuf, Report> {
    let hint = "put the command after --, and give its path if it is not on PATH";
    // Like `exec`, search `PATH` only for a bare name.
    let named = Path::new(program);
    let file = if named.components().count() > 1 { Some(named.into()) } else { program.to_str().and_then(on_path) };
    let Some(file) = file.filter(|file| file.is_file()) else {
        return Err(Report::invalid(format!("cannot find the program {}", program.display()), hint));
    };
    let executable = file.metadata().is_ok_and(|there| there.permissions().mode() & 0o111 != 0);
    if executable {
        Ok(file.into())
    } else {
        Err(Report::invalid(format!("{} is not executable", program.display()), hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_is_recognised_behind_wrappers() {
        let starts = |line: &str| starts_containers(&line.split(',').map(OsString::from).collect::<Vec<_>>());
        assert!(
            ["docker,run,db", "sudo,/bin/podman,start,-a,db", "sh,-c,exec docker compose up"].into_iter().all(starts)
        );
        assert!(!["cargo,run", "docker,events", "app,--driver,docker,run"].into_iter().any(starts));
    }
}
