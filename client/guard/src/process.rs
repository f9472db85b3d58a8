//! The guard: a process between the agent and the command that enforces the lease with its own timer (R5).
//!
//! ```text
//! cairn run ──orders──► cairn guard ──► CMD and its descendants
//!           ◄─reports──
//! ```
//!
//! The guard stops the command when the lease runs out, even if the agent is busy or suspended, and kills it
//! immediately if the agent exits. If the guard itself is killed, the command dies from its parent-death signal, and
//! the agent kills the remaining descendants.
//!
//! The guard also pauses the command for a cut, and ends each pause on its own timer.

mod pause;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use cairn_client_agent::host::GuardMessage;
use cairn_client_agent::machine::Ended;
use cairn_client_files::abandonable::run_within;
use cairn_client_mount as mount;
use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::hangup::Hangup;
use cairn_client_protocol::lease::{Alarm, Moment};
use cairn_client_terminal::streams;
use cairn_store::proc::OWN_PROGRAM;
use rustix::process::{
    Pid, Signal, WaitStatus, geteuid, getpid, getppid, kill_process, kill_process_group,
    set_parent_process_death_signal,
};
use rustix::thread::set_no_new_privs;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::descendants::{self, Reaped};
use super::messages::{AgentChannel, AgentMessage, PauseEnd, PauseReport};
use crate::args::{GuardArgs, WardArgs};
use crate::lock::Lock;
use pause::{Pause, PauseEvent};

/// Longest wait for a previous guard to kill the processes of a killed agent.
const PREVIOUS_GUARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks while waiting for other processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time that leftover processes get to exit by themselves, such as a `tee` that is flushing the command's output.
const LEFTOVER_GRACE: Duration = Duration::from_millis(300);
/// Time that killed processes get to leave the mount, after the lease has ended.
pub(super) const MOUNT_EXIT_MAX: Duration = Duration::from_secs(1);
/// A shell's exit codes for a missing program, and for one that cannot be run.
const NOT_FOUND: u8 = 127;
const NOT_RUNNABLE: u8 = 126;

/// Signals that the guard ignores, because the agent forwards them.
const IGNORED_SIGNALS: [fn() -> SignalKind; 5] = [
    SignalKind::interrupt,
    SignalKind::quit,
    SignalKind::terminate,
    SignalKind::user_defined1,
    SignalKind::user_defined2,
];

/// `cairn guard`
pub fn run(args: GuardArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(guard(args))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(format_args!("cairn guard: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// `cairn ward`: executes the command in a process that dies with the guard.
pub fn become_ward(args: WardArgs) -> ExitCode {
    let Some((program, arguments)) = args.command.split_first() else { return ExitCode::from(NOT_FOUND) };
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        print_error(format_args!("cairn: cannot set the command's parent-death signal: {error}"));
        return ExitCode::FAILURE;
    }
    // The guard may have exited before the parent-death signal was set.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(args.parent) {
        return ExitCode::FAILURE;
    }
    // Only root could kill a command that switches to another user, so forbid that.
    if !geteuid().is_root()
        && let Err(error) = set_no_new_privs(true)
    {
        print_error(format_args!("cairn: cannot prevent the command from gaining privileges: {error}"));
        return ExitCode::FAILURE;
    }
    let mut command = Command::new(program);
    if let Some(folder) = args.folder.as_deref().and_then(replacement_dir) {
        command.current_dir(folder);
    }
    let error = command.args(arguments).exec();
    print_error(format_args!("cairn: cannot run {}: {}", program.display(), Cause(&error)));
    ExitCode::from(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE })
}

/// Returns the directory to start in if the working directory is no longer at `path`: `path` itself, or its nearest
/// existing ancestor. Otherwise returns `None`, so that the working directory is inherited even by a user who may not
/// enter it.
fn replacement_dir(path: &Path) -> Option<&Path> {
    let at = |path: &Path| fs::metadata(path).ok().map(|there| (there.dev(), there.ino()));
    let here = at(Path::new("."))?;
    if at(path) == Some(here) { None } else { path.ancestors().find(|there| there.is_dir()) }
}

fn print_error(what: std::fmt::Arguments<'_>) {
    // A failed write to stderr cannot be reported.
    let _ = writeln!(streams::stderr(), "{what}");
}

async fn guard(args: GuardArgs) -> io::Result<()> {
    let (mut agent, children) = (AgentChannel::at_stdin()?, signal(SignalKind::child())?);
    let ignored: Vec<_> = IGNORED_SIGNALS.iter().map(|kind| signal(kind())).collect::<io::Result<_>>()?;
    let ignored = (ignored, Hangup::listen()?);
    descendants::adopt()?;
    let begun = begin(&args, &mut agent).await?;
    let Some((_lock, stop, kill)) = begun else { return Ok(()) };
    let alarms = Alarms { stop: Alarm::new()?, kill: Alarm::new()? };
    let mut guard = Guard {
        main: None,
        ended: None,
        alarms,
        children,
        stop_signal: args.stop_signal,
        agent: args.agent.and_then(Pid::from_raw),
        mount: args.mount.clone(),
        kill_at: kill,
        pause: None,
        skips_pause: false,
    };
    guard.alarms.stop.set(stop)?;
    guard.alarms.kill.set(kill)?;
    let message = match guard.start(&args) {
        Ok(pid) => {
            agent.send(GuardMessage::Started { pid: pid.as_raw_nonzero().get() }).await;
            GuardMessage::Ended(guard.watch(&mut agent).await?)
        }
        Err(error) => GuardMessage::Failed(error.to_string()),
    };
    agent.send(message).await;
    drop(ignored);
    Ok(())
}

/// Waits for the previous guard's lock and for the lease deadlines. Returns `None` if the command must not be
/// started.
async fn begin(args: &GuardArgs, agent: &mut AgentChannel) -> io::Result<Option<(Lock, Moment, Moment)>> {
    let (start, mut lease, mut held) = (Instant::now(), None, None);
    loop {
        if held.is_none() {
            let path = args.lock.clone();
            match run_within(PREVIOUS_GUARD_TIMEOUT, move || Lock::take(&path)) {
                Ok(taken) => held = taken?,
                Err(error) => {
                    agent.send(GuardMessage::Failed(format!("cannot lock {}: {error}", args.lock.display()))).await;
                    return Ok(None);
                }
            }
        }
        // Never start on an expired lease: another node may own the name by now.
        let live = lease.filter(|(stop, _): &(Moment, Moment)| !stop.left().is_zero());
        if let (Some(_), Some((stop, kill))) = (&held, live) {
            return Ok(held.map(|lock| (lock, stop, kill)));
        }
        if start.elapsed() >= PREVIOUS_GUARD_TIMEOUT {
            agent.send(GuardMessage::Failed("processes of a previous agent are still running".into())).await;
            return Ok(None);
        }
        tokio::select! {
            order = agent.order() => match order {
                Some(AgentMessage::Until { stop, kill }) => lease = Some((stop, kill)),
                Some(AgentMessage::Signal(number)) if !is_ending(number, args.stop_signal) => {}
                Some(AgentMessage::Pause { number, .. }) => {
                    agent.report(number, PauseReport::Ended(PauseEnd::Interrupted, Duration::ZERO)).await;
                }
                Some(AgentMessage::Resume { .. }) => {}
                Some(AgentMessage::Signal(_) | AgentMessage::Kill) | None => {
                    agent.send(GuardMessage::Ended(Ended::default())).await;
                    return Ok(None);
                }
            },
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns whether a signal asks the command to exit.
fn is_ending(number: i32, stop_signal: i32) -> bool {
    [Signal::INT.as_raw(), Signal::TERM.as_raw(), stop_signal].contains(&number)
}

struct Alarms {
    stop: Alarm,
    kill: Alarm,
}

struct Guard {
    main: Option<Pid>,
    ended: Option<WaitStatus>,
    alarms: Alarms,
    children: tokio::signal::unix::Signal,
    stop_signal: i32,
    agent: Option<Pid>,
    mount: Option<PathBuf>,
    kill_at: Moment,
    pause: Option<Pause>,
    /// Whether to refuse the next pause. Its cut may have been begun before the command was asked to stop.
    skips_pause: bool,
}

impl Guard {
    /// Starts the command in its own process group, so that Ctrl-C reaches only the agent.
    fn start(&mut self, args: &GuardArgs) -> io::Result<Pid> {
        let own = getpid().as_raw_nonzero().get().to_string();
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("cairn").args(["ward", "--parent", &own]);
        command
            .args(args.folder.iter().flat_map(|folder| [Path::new("--folder"), folder]))
            .arg("--")
            .args(&args.command);
        let child = command.stdin(Stdio::null()).process_group(0).spawn()?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the command has no process id"))?;
        self.main = Some(pid);
        Ok(pid)
    }

    /// Supervises the command until it and all its descendants have exited.
    async fn watch(&mut self, agent: &mut AgentChannel) -> io::Result<Ended> {
        while self.ended.is_none() {
            let paused = async {
                match &mut self.pause {
                    Some(pause) => (pause.number, pause.next().await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // If the guard was suspended, handle queued renewals before its expired timers.
                biased;
                order = agent.order() => match order {
                    Some(AgentMessage::Until { stop, kill }) => {
                        self.alarms.stop.set(stop)?;
                        self.alarms.kill.set(kill)?;
                        self.kill_at = kill;
                    }
                    Some(AgentMessage::Signal(number)) => self.pass(agent, number).await,
                    Some(AgentMessage::Pause { number, limit }) => {
                        self.resume(agent, PauseEnd::Interrupted).await;
                        self.pause = Some(Pause::new(number, limit));
                        if std::mem::take(&mut self.skips_pause) {
                            self.resume(agent, PauseEnd::Interrupted).await;
                        }
                    }
                    Some(AgentMessage::Resume { number }) => {
                        if self.pause.as_ref().is_some_and(|pause| pause.number == number) {
                            self.resume(agent, PauseEnd::Resumed).await;
                        }
                    }
                    Some(AgentMessage::Kill) | None => self.kill().await,
                },
                rang = self.alarms.stop.ring() => {
                    rang?;
                    agent.send(GuardMessage::Stopping).await;
                    self.pass(agent, self.stop_signal).await;
                }
                rang = self.alarms.kill.ring() => {
                    rang?;
                    self.kill().await;
                }
                (number, progress) = paused => match progress {
                    PauseEvent::Stopped(all) => {
                        let all = all.iter().map(|pid| pid.as_raw_nonzero().get()).collect();
                        agent.report(number, PauseReport::Stopped(all)).await;
                    }
                    PauseEvent::Failed(why) => self.resume(agent, PauseEnd::Failed(why)).await,
                    PauseEvent::Expired => self.resume(agent, PauseEnd::Expired).await,
                },
                _ = self.children.recv() => self.reap(),
            }
        }
        self.resume(agent, PauseEnd::Interrupted).await;
        // Give descendants that are about to exit time to do so, so that they do not count as left behind.
        let end = Instant::now() + LEFTOVER_GRACE;
        let leaving = async {
            while !descendants::descendants(getpid()).is_empty() && Instant::now() < end {
                sleep(POLL_INTERVAL).await;
                while let Reaped::Child(..) = descendants::reap() {}
            }
        };
        tokio::select! {
            () = leaving => {}
            // After this deadline another node may own the name.
            _ = self.alarms.kill.ring() => {}
        }
        let left = descendants::descendants(getpid()).len();
        self.kill().await;
        let status = self.ended;
        Ok(Ended {
            code: status.and_then(WaitStatus::exit_status),
            signal: status.and_then(WaitStatus::terminating_signal),
            left,
        })
    }

    /// Ends the pause, if there is one.
    async fn resume(&mut self, agent: &mut AgentChannel, end: PauseEnd) {
        if let Some(pause) = self.pause.take() {
            let number = pause.number;
            agent.report(number, PauseReport::Ended(end, pause.end())).await;
        }
    }

    async fn pass(&mut self, agent: &mut AgentChannel, number: i32) {
        if let (Some(pid), Some(signal)) = (self.main, Signal::from_named_raw(number)) {
            // Signal the whole group, as a terminal does, so that a shell's children receive it too. The process has
            // not been reaped yet, so its id cannot have been reused.
            let _ = kill_process_group(pid, signal);
        }
        if is_ending(number, self.stop_signal) {
            self.skips_pause = self.pause.is_none();
            self.resume(agent, PauseEnd::Interrupted).await;
            // A process that a hook or a user has stopped could not react to the signal.
            for pid in descendants::descendants(getpid()).into_iter().rev() {
                let _ = kill_process(pid, Signal::CONT);
            }
        }
    }

    fn reap(&mut self) {
        while let Reaped::Child(pid, status) = descendants::reap() {
            self.note(pid, status);
        }
    }

    /// Kills all descendants. A process that waits for the mount of a hung agent exits only once that mount has ended.
    async fn kill(&mut self) {
        if let Some(path) = self.mount.clone() {
            let limit = self.kill_at.left() + MOUNT_EXIT_MAX;
            let is_stuck = timeout(limit, descendants::end(|pid, status| self.note(pid, status))).await.is_err();
            if is_stuck
                && !mount::abort(&path)
                && let Some(agent) = self.agent.filter(|agent| getppid() == Some(*agent))
            {
                print_error(format_args!("cairn guard: killing the agent, because its mount hangs"));
                let _ = kill_process(agent, Signal::KILL);
            }
        }
        descendants::end(|pid, status| self.note(pid, status)).await;
    }

    fn note(&mut self, pid: Pid, status: WaitStatus) {
        if Some(pid) == self.main {
            self.ended.get_or_insert(status);
        }
    }
}
