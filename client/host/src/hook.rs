//! User-supplied commands: the hooks around an ownership and around a save, the snapshot command, the health
//! check and the receiver of notices. Each runs under `sh -c` with the application's environment variables.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client_agent::host::Hook;
use cairn_client_files::tree;
use cairn_client_guard::pauser::PausedTime;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::input::credentials;
use cairn_store::name::Name;
use cairn_store::segment::Epoch;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::local_node::Home;
use super::state::StatePath;

/// Time-out of the snapshot command.
const SNAPSHOT_MAX: Duration = Duration::from_secs(3600);
/// Time-out of the commands around an ownership and around a save.
const HOOK_MAX: Duration = Duration::from_secs(60);
/// Time that the application gets after a pause, before a health check that failed during it is repeated.
const AFTER_PAUSE: Duration = Duration::from_millis(10);
/// How long to keep reading a command's stderr after it has exited.
const LAST_ERRORS_MAX: Duration = Duration::from_millis(50);
/// Maximum number of bytes of a command's stderr that are kept for the error message.
const ERROR_BYTES_MAX: u64 = 4096;

/// Suffix of a hidden link beside the state. Its text is the epoch for which `--on-release` has yet to run.
const UNRELEASED: &str = ".cairn-unreleased";

/// The commands that run as part of an ownership or a save.
#[derive(Clone, Debug, Default)]
pub struct HookCommands {
    /// Runs before the application first starts in an ownership. If it fails, the application does not start.
    pub(super) on_claim: Option<String>,
    /// Runs when that ownership ends, after the application has stopped.
    pub(super) on_release: Option<String>,
    /// Runs before each inspection of the state. If it fails while the application runs, nothing is saved.
    pub(super) before_save: Option<String>,
    /// Runs after each save, even a failed one, and after each run of `before_save`.
    pub(super) after_save: Option<String>,
    pub(super) heartbeat: Option<String>,
    /// Receives each notice on its standard input.
    pub(super) notify: Option<String>,
    /// Whether the saves fail to reach the bucket of `--to`, which suppresses the heartbeat.
    pub(super) is_behind: Arc<AtomicBool>,
    /// Writes the state to `CAIRN_SNAPSHOT`.
    pub(super) snapshot: Option<String>,
    /// The health check, and its time-out.
    pub(super) health: Option<(String, Duration)>,
}

/// Runs the commands of one agent.
pub(super) struct Hooks {
    commands: HookCommands,
    variables: Vec<(&'static str, OsString)>,
    state: StatePath,
    /// The working directory, if it is in the state. A load or a mount then gives its path to another directory.
    folder: Option<PathBuf>,
    /// The application's pauses, which do not count against a time-out.
    paused: Arc<PausedTime>,
}

impl Hooks {
    pub(super) fn new(
        commands: HookCommands,
        name: &Name,
        state: &StatePath,
        folder: &Path,
        home: &Home,
        paused: Arc<PausedTime>,
    ) -> Self {
        let mut variables = vec![("CAIRN_NAME", name.to_string().into()), ("CAIRN_STATE", state.path().into())];
        variables.extend(home.variables());
        let is_inside = state.path().canonicalize().is_ok_and(|state| folder.starts_with(state));
        Self { commands, variables, state: state.clone(), folder: is_inside.then(|| folder.into()), paused }
    }

    /// Returns the environment variables that the application and every hook get.
    pub(super) fn variables(&self) -> &[(&'static str, OsString)] {
        &self.variables
    }

    /// Returns the epoch of an ownership whose agent was killed before it had run `--on-release`.
    pub(super) fn unreleased(&self) -> Option<Epoch> {
        fs::read_link(self.state.hidden(UNRELEASED)).ok()?.to_str()?.parse().ok().map(Epoch)
    }

    pub(super) async fn run_hook(&self, hook: Hook) -> Result<(), String> {
        let HookCommands { on_claim, on_release, before_save, after_save, heartbeat, .. } = &self.commands;
        let epoch = |epoch: Epoch| Some(("CAIRN_EPOCH", epoch.to_string().into()));
        let (flag, command, variable) = match hook {
            Hook::OnClaim(claimed) => {
                if on_release.is_some() {
                    // A link is created with its text in one step, and never through another link.
                    let _ = symlink(claimed.to_string(), self.state.hidden(UNRELEASED));
                }
                ("on-claim", on_claim, epoch(claimed))
            }
            Hook::OnRelease(released) => ("on-release", on_release, epoch(released)),
            Hook::BeforeSave => ("before-save", before_save, None),
            Hook::Heartbeat(_) if self.is_behind() => return Ok(()),
            Hook::Heartbeat(saved) => ("heartbeat", heartbeat, Some(("CAIRN_SAVED", saved.to_string().into()))),
            Hook::AfterSave(saved) => {
                let version = saved.map(|version| version.to_string()).unwrap_or_default();
                ("after-save", after_save, Some(("CAIRN_SAVED", version.into())))
            }
        };
        let Some(command) = command else { return Ok(()) };
        let done = run(self, command, variable, None, HOOK_MAX).await;
        if matches!(hook, Hook::OnRelease(_)) {
            let _ = fs::remove_file(self.state.hidden(UNRELEASED));
        }
        done.map_err(|why| format!("the --{flag} command failed: {why}"))
    }

    /// Returns whether the saves fail to reach the bucket of `--to`.
    pub(super) fn is_behind(&self) -> bool {
        self.commands.is_behind.load(Ordering::Relaxed)
    }

    /// Passes one line to the command of `--notify`.
    pub(super) async fn notify(&self, line: &str) -> Result<(), String> {
        let Some(command) = &self.commands.notify else { return Ok(()) };
        run(self, command, None, Some(line), HOOK_MAX).await
    }

    /// Runs the snapshot command and returns its output.
    pub(super) async fn snapshot(&self) -> Result<Snapshot, Fault> {
        let failed = |why| Fault::from(FileFault::other(format!("the --snapshot command failed: {why}")));
        let command = self.commands.snapshot.as_ref().ok_or_else(|| failed("it is not set".into()))?;
        let snapshot = Snapshot::new(&self.state)?;
        let path = snapshot.path();
        run(self, command, Some(("CAIRN_SNAPSHOT", path.into())), None, SNAPSHOT_MAX).await.map_err(failed)?;
        if fs::symlink_metadata(path).is_err() {
            return Err(failed("it wrote nothing to the path in CAIRN_SNAPSHOT".into()));
        }
        Ok(snapshot)
    }

    /// Runs the health check.
    pub(super) async fn check_health(&self) -> Result<(), String> {
        let Some((command, limit)) = &self.commands.health else { return Ok(()) };
        let paused = self.paused.total();
        let checked = run(self, command, None, None, *limit).await;
        if checked.is_ok() || self.paused.total() == paused {
            return checked;
        }
        // The check may have a time-out of its own, so it gets one more chance after the pause.
        unpaused(&self.paused, AFTER_PAUSE).await;
        run(self, command, None, None, *limit).await
    }
}

/// A temporary location for a snapshot, next to the state. It is removed on drop.
pub(super) struct Snapshot {
    folder: PathBuf,
    path: PathBuf,
}

impl Snapshot {
    fn new(state: &StatePath) -> Result<Self, FileFault> {
        let folder = state.hidden(".snapshot");
        // A killed agent may have left the directory behind.
        let _ = tree::remove(&folder);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .map_err(|error| FileFault::new("create", &folder, &error))?;
        let path = folder.join(state.path().file_name().unwrap_or_default());
        Ok(Self { folder, path })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // If this fails, the next snapshot removes the directory.
        let _ = tree::remove(&self.folder);
    }
}

/// Runs a command to completion. Its process group is killed after `limit`, or if the future is dropped.
async fn run(
    hooks: &Hooks,
    command: &str,
    variable: Option<(&str, OsString)>,
    input: Option<&str>,
    limit: Duration,
) -> Result<(), String> {
    let mut shell = Command::new("sh");
    if let Some(folder) = &hooks.folder {
        // The shell changes the directory, because this process must not wait for its own mount.
        shell.args(["-c", r#"cd -P "$0" 2>/dev/null; exec sh "$@""#]).arg(folder);
    }
    shell.args(["-c", command]).envs(hooks.variables.iter().cloned()).envs(variable);
    for name in credentials::withheld() {
        shell.env_remove(name);
    }
    shell.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    shell.stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
    let mut child = shell.spawn().map_err(|error| error.to_string())?;
    let mut group = Group(child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw));
    let (mut errors, stderr) = (Vec::new(), child.stderr.take());
    let reading = async {
        if let Some(mut stderr) = stderr {
            // A read error only shortens the reported message.
            let _ = (&mut stderr).take(ERROR_BYTES_MAX).read_to_end(&mut errors).await;
            let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
        }
    };
    let ended = async {
        if let Some((mut stdin, input)) = child.stdin.take().zip(input) {
            // The command need not read its input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        tokio::pin!(reading);
        // A background process of the command may keep the pipe open, so do not wait for the pipe to close.
        let status = tokio::select! {
            status = child.wait() => status,
            () = &mut reading => return child.wait().await,
        };
        let _ = timeout(LAST_ERRORS_MAX, reading).await;
        status
    };
    let done = tokio::select! {
        biased;
        status = ended => Some(status),
        () = unpaused(&hooks.paused, limit) => None,
    };
    if done.is_some() {
        group.0 = None;
    }
    match done {
        Some(Ok(status)) if status.success() => Ok(()),
        Some(Ok(status)) => {
            let errors = String::from_utf8_lossy(&errors);
            let last = errors.trim().lines().last().map(|line| format!(": {line}")).unwrap_or_default();
            Err(format!("{status}{last}"))
        }
        Some(Err(error)) => Err(error.to_string()),
        None => Err(format!("it took longer than {}", humantime::format_duration(limit))),
    }
}

/// Waits until the command has not been paused for `span` in total.
async fn unpaused(pauses: &PausedTime, span: Duration) {
    let (mut counted, mut left) = (pauses.total(), span);
    while !left.is_zero() {
        sleep(left).await;
        let paused = pauses.total();
        left = paused.saturating_sub(counted);
        counted = paused;
    }
}

/// A process group that is killed on drop.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            // The group has usually exited already.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}
