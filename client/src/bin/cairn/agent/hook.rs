//! User-supplied commands: the hooks around an ownership and around a save, the snapshot command and the health
//! check. Each runs under `sh -c` with the application's environment variables.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cairn_client::agent::machine::{Event, Topic};
use cairn_client::files::tree;
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_store::segment::{Epoch, Version};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::driver::Agent;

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

/// Returns the epoch of an ownership whose agent was killed before it had run `--on-release`.
pub(super) fn unreleased(agent: &Agent) -> Option<Epoch> {
    fs::read_link(agent.state.hidden(UNRELEASED)).ok()?.to_str()?.parse().ok().map(Epoch)
}

/// The commands that run as part of an ownership or a save.
#[derive(Clone, Debug, Default)]
pub(super) struct Hooks {
    /// Runs before the application first starts in an ownership. If it fails, the application does not start.
    pub(super) on_claim: Option<String>,
    /// Runs when that ownership ends, after the application has stopped.
    pub(super) on_release: Option<String>,
    /// Runs before each inspection of the state. If it fails while the application runs, nothing is saved.
    pub(super) before_save: Option<String>,
    /// Runs after each save, even a failed one, and after each run of `before_save`.
    pub(super) after_save: Option<String>,
    /// Writes the state to `CAIRN_SNAPSHOT`.
    pub(super) snapshot: Option<String>,
}

impl Hooks {
    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub(super) async fn on_claim(&self, agent: &Agent, epoch: Epoch) -> Result<(), String> {
        if self.on_release.is_some() {
            // A link is created with its text in one step, and never through another link.
            let _ = symlink(epoch.to_string(), agent.state.hidden(UNRELEASED));
        }
        let Some(command) = &self.on_claim else { return Ok(()) };
        let done = run(agent, command, &[("CAIRN_EPOCH", Path::new(&epoch.to_string()))], HOOK_MAX).await;
        done.map_err(|why| format!("the --on-claim command failed: {why}"))
    }

    pub(super) async fn on_release(&self, agent: &Agent, epoch: Epoch) {
        let Some(command) = &self.on_release else { return };
        if let Err(why) = run(agent, command, &[("CAIRN_EPOCH", Path::new(&epoch.to_string()))], HOOK_MAX).await {
            tracing::warn!("the --on-release command failed: {why}");
        }
        let _ = fs::remove_file(agent.state.hidden(UNRELEASED));
    }

    pub(super) async fn before_save(&self, agent: &Agent) -> Result<(), Fault> {
        let Some(command) = &self.before_save else { return Ok(()) };
        let done = run(agent, command, &[], HOOK_MAX).await;
        done.map_err(|why| FileFault::other(format!("the --before-save command failed: {why}")).into())
    }

    pub(super) async fn after_save(&self, agent: &Agent, saved: Option<Version>) {
        let Some(command) = &self.after_save else { return };
        let version = saved.map(|version| version.to_string()).unwrap_or_default();
        if let Err(why) = run(agent, command, &[("CAIRN_SAVED", Path::new(&version))], HOOK_MAX).await {
            tracing::warn!("the --after-save command failed: {why}");
        }
    }

    /// Runs the snapshot command and returns its output. Returns `None` if no such command is configured.
    pub(super) async fn snapshot(&self, agent: &Agent) -> Result<Option<Snapshot>, Fault> {
        let Some(command) = &self.snapshot else { return Ok(None) };
        let snapshot = Snapshot::new(agent)?;
        let failed = |why| Fault::from(FileFault::other(format!("the --snapshot command failed: {why}")));
        let path = snapshot.path();
        run(agent, command, &[("CAIRN_SNAPSHOT", path)], SNAPSHOT_MAX).await.map_err(failed)?;
        if fs::symlink_metadata(path).is_err() {
            return Err(failed("it wrote nothing to the path in CAIRN_SNAPSHOT".into()));
        }
        Ok(Some(snapshot))
    }
}

/// A temporary location for a snapshot, next to the state. It is removed on drop.
pub(super) struct Snapshot {
    folder: PathBuf,
    path: PathBuf,
}

impl Snapshot {
    fn new(agent: &Agent) -> Result<Self, FileFault> {
        let folder = agent.state.hidden(".snapshot");
        // A killed agent may have left the directory behind.
        let _ = tree::remove(&folder);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .map_err(|error| FileFault::new("create", &folder, &error))?;
        let path = folder.join(agent.state.path().file_name().unwrap_or_default());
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

/// Runs the health check.
pub(super) async fn check_health(agent: &Agent) -> Event {
    let Some((command, limit)) = &agent.job.health else { return Event::Checked(Ok(())) };
    let paused = agent.paused.total();
    let mut checked = run(agent, command, &[], *limit).await;
    if checked.is_err() && agent.paused.total() > paused {
        // The check may have a time-out of its own, so it gets one more chance after the pause.
        unpaused(agent, AFTER_PAUSE).await;
        checked = run(agent, command, &[], *limit).await;
    }
    if let Err(why) = &checked
        && ["exit status: 126", "exit status: 127"].iter().any(|code| why.starts_with(code))
    {
        // The shell could not run the check, so the result is no evidence about the application.
        agent.notes.say_once(Topic::Waiting, None, None, &format!("cannot run the --health command: {why}"));
        return Event::Checked(Ok(()));
    }
    Event::Checked(checked)
}

/// Runs a command to completion. Its process group is killed after `limit`, or if the future is dropped.
async fn run(agent: &Agent, command: &str, variables: &[(&str, &Path)], limit: Duration) -> Result<(), String> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).envs(agent.variables(None)).envs(variables.iter().copied());
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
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
        () = unpaused(agent, limit) => None,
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
async fn unpaused(agent: &Agent, span: Duration) {
    let (mut counted, mut left) = (agent.paused.total(), span);
    while !left.is_zero() {
        sleep(left).await;
        let paused = agent.paused.total();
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
