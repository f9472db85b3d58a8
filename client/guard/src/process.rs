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
//!
//! With `--freeze`, a command whose lease runs out is frozen instead of stopped. Only a new term resumes it; any other end
//! of the freeze kills it.

mod pause;
mod suspension;
mod threads;

use std::future::pending;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use cairn_client_agent::host::GuardMessage;
use cairn_client_agent::machine::Ended;
use cairn_client_files::abandonable::run_within;
use cairn_client_mount as mount;
use cairn_client_protocol::hangup::Hangup;
use cairn_client_protocol::lease::{Alarm, Moment};
use cairn_store::proc::OWN_PROGRAM;
use rustix::process::{Pid, Signal, WaitStatus, getpid, getppid, kill_process, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::descendants::{self, Reaped};
use super::messages::{AgentChannel, AgentMessage, PauseEnd, PauseReport};
use crate::address::Addresses;
use crate::args::GuardArgs;
use crate::enclosure::Enclosure;
use crate::lock::Lock;
use crate::print_error;
use crate::slice::Slice;
pub use pause::Pause;
use suspension::{Purpose, Suspension};

/// Longest wait for a previous guard to kill the processes of a killed agent.
const PREVIOUS_GUARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks while waiting for other processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time that leftover processes get to exit by themselves, such as a `tee` that is flushing the command's output.
const LEFTOVER_GRACE: Duration = Duration::from_millis(300);
/// Time that killed processes get to leave the mount, after the lease has ended.
pub(super) const MOUNT_EXIT_MAX: Duration = Duration::from_secs(1);
/// Interval at which the guard checks that a frozen command is still frozen.
const FROZEN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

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

async fn guard(args: GuardArgs) -> io::Result<()> {
    let (mut agent, children) = (AgentChannel::at_stdin()?, signal(SignalKind::child())?);
    let ignored: Vec<_> = IGNORED_SIGNALS.iter().map(|kind| signal(kind())).collect::<io::Result<_>>()?;
    let ignored = (ignored, Hangup::listen()?);
    if !args.slice.as_ref().is_some_and(Slice::is_managed) {
        descendants::adopt()?;
    }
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
        slice: args.slice.clone(),
        addresses: Addresses::default(),
        may_freeze: args.freeze,
        freeze: None,
    };
    guard.extend(&mut agent, stop, kill).await?;
    let message = match guard.start(&args, stop).await {
        Ok(Some(pid)) => GuardMessage::Ended(guard.watch(&mut agent, pid).await?),
        Ok(None) => skip_late_start(&mut agent).await,
        Err(error) => {
            guard.kill().await;
            GuardMessage::Failed(error.to_string())
        }
    };
    // The address goes last, so that the command's clients receive a reset.
    guard.addresses.remove().await;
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
            biased;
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
            () = sleep(POLL_INTERVAL) => if lease.is_some_and(|(_, kill)| kill.left().is_zero()) {
                let ended = skip_late_start(agent).await;
                agent.send(ended).await;
                return Ok(None);
            },
        }
    }
}

/// Reports that the lease has run out before the start, which is no crash. Returns the guard's last message.
async fn skip_late_start(agent: &mut AgentChannel) -> GuardMessage {
    agent.send(GuardMessage::Stopping).await;
    // An orderly end would vouch for files that an earlier crash may have left.
    GuardMessage::Ended(Ended { signal: Some(Signal::KILL.as_raw()), ..Ended::default() })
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
    pause: Option<Pause<Slice>>,
    /// Whether to refuse the next pause. Its cut may have been begun before the command was asked to stop.
    skips_pause: bool,
    slice: Option<Slice>,
    addresses: Addresses,
    /// Whether a late renewal freezes the command. It does not once the command was asked to stop.
    may_freeze: bool,
    freeze: Option<Suspension<Slice>>,
}

impl Guard {
    /// Starts the command in its own process group, so that Ctrl-C reaches only the agent. Returns `None` if the
    /// kernel has taken until `stop` to add the addresses.
    async fn start(&mut self, args: &GuardArgs, stop: Moment) -> io::Result<Option<Pid>> {
        for address in &args.address {
            self.addresses.add(*address).await?;
        }
        if stop.left().is_zero() {
            return Ok(None);
        }
        self.slice.iter().try_for_each(|slice| slice.open(self.kill_at))?;
        let own = getpid().as_raw_nonzero().get().to_string();
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("cairn").args(["ward", "--parent", &own]);
        command
            .args(args.folder.iter().flat_map(|folder| [Path::new("--folder"), folder]))
            .args(args.user.iter().flat_map(|user| ["--user", user]))
            // An engine needs the same capabilities for its own networks.
            .args(args.address.first().filter(|_| self.slice.is_none()).map(|_| "--has-address"))
            .arg("--")
            .args(&args.command);
        let child = command.stdin(Stdio::null()).process_group(0).spawn()?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the command has no process id"))?;
        self.main = Some(pid);
        Ok(self.main)
    }

    /// Supervises the command until it and all its descendants have exited.
    async fn watch(&mut self, agent: &mut AgentChannel, main: Pid) -> io::Result<Ended> {
        let mut has_started = false;
        while self.ended.is_none() {
            let paused = async {
                match &mut self.pause {
                    Some(pause) => (pause.number, pause.next().await),
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = until_started(self.slice.as_ref()), if !has_started => {
                    has_started = true;
                    agent.send(GuardMessage::Started { pid: main.as_raw_nonzero().get() }).await;
                }
                // If the guard was suspended, handle queued renewals before its expired timers.
                order = agent.order() => match order {
                    Some(AgentMessage::Until { stop, kill }) => self.extend(agent, stop, kill).await?,
                    Some(AgentMessage::Signal(number)) => self.pass(agent, number).await,
                    Some(AgentMessage::Pause { number, limit }) => {
                        self.resume(agent, PauseEnd::Interrupted).await;
                        self.pause = Some(Pause::new(number, limit, self.slice.clone()));
                        if std::mem::take(&mut self.skips_pause) || self.freeze.is_some() {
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
                    self.on_late_renewal(agent).await;
                }
                rang = self.alarms.kill.ring() => {
                    rang?;
                    if !self.freeze.as_ref().is_some_and(|freeze| freeze.is_complete) {
                        self.kill_late(agent).await;
                    }
                }
                frozen = keep_frozen(self.freeze.as_mut()) => match frozen {
                    Ok(()) => agent.send(GuardMessage::Frozen).await,
                    Err(why) => {
                        self.kill_late(agent).await;
                        print_error(format_args!("cairn guard: killed the command, because {why}"));
                    }
                },
                (number, stopped) = paused => match stopped {
                    Ok(processes) => agent.report(number, PauseReport::Stopped(processes)).await,
                    Err(end) => self.resume(agent, end).await,
                },
                _ = self.children.recv() => self.reap(),
            }
        }
        self.freeze = None;
        self.resume(agent, PauseEnd::Interrupted).await;
        Ok(self.finish().await)
    }

    /// Starts a term. A frozen command continues if enough of it is left.
    async fn extend(&mut self, agent: &mut AgentChannel, stop: Moment, kill: Moment) -> io::Result<()> {
        self.alarms.stop.set(stop)?;
        self.alarms.kill.set(kill)?;
        self.kill_at = kill;
        if self.freeze.as_ref().is_some_and(|freeze| freeze.is_complete) && !stop.left().is_zero() {
            self.addresses.restore(kill).await;
        }
        if let Some(freeze) = self.freeze.take_if(|_| !stop.left().is_zero()) {
            if freeze.is_complete {
                // The agent must watch the deadline again before the command runs.
                agent.send(GuardMessage::Thawed).await;
            }
            self.slice.iter().try_for_each(|slice| slice.open(kill))?;
            freeze.resume();
        }
        self.addresses.set_deadline(self.freeze.is_none().then_some(kill));
        Ok(())
    }

    async fn on_late_renewal(&mut self, agent: &mut AgentChannel) {
        if !self.may_freeze {
            agent.send(GuardMessage::Stopping).await;
            self.pass(agent, self.stop_signal).await;
        } else if self.freeze.is_none() {
            self.resume(agent, PauseEnd::Interrupted).await;
            // A process that still starts is frozen too.
            let _ = self.slice.as_ref().map(|slice| slice.gate().close());
            // The kernel would still accept connections.
            self.addresses.set_deadline(None);
            self.freeze = Some(Suspension::new(Purpose::Outage, self.slice.clone()));
        }
    }

    /// Kills the command for want of a lease. The agent must not take that for a crash.
    async fn kill_late(&mut self, agent: &mut AgentChannel) {
        if self.freeze.take().is_some() {
            agent.send(GuardMessage::Stopping).await;
        }
        self.kill().await;
    }

    /// Ends the processes that the command has left behind.
    async fn finish(&mut self) -> Ended {
        let count =
            || descendants::descendants(getpid()).len() + self.slice.iter().flat_map(Slice::processes).count();
        // Give descendants that are about to exit time to do so, so that they do not count as left behind.
        let end = Instant::now() + LEFTOVER_GRACE;
        let leaving = async {
            while count() > 0 && Instant::now() < end {
                sleep(POLL_INTERVAL).await;
                while let Reaped::Child(..) = descendants::reap() {}
            }
        };
        tokio::select! {
            () = leaving => {}
            // After this deadline another node may own the name.
            _ = self.alarms.kill.ring() => {}
        }
        let left = count();
        self.kill().await;
        let status = self.ended;
        Ended {
            code: status.and_then(WaitStatus::exit_status),
            signal: status.and_then(WaitStatus::terminating_signal),
            left,
        }
    }

    /// Ends the pause, if there is one.
    async fn resume(&mut self, agent: &mut AgentChannel, end: PauseEnd) {
        if let Some(pause) = self.pause.take() {
            let number = pause.number;
            agent.report(number, pause.end(end)).await;
        }
    }

    async fn pass(&mut self, agent: &mut AgentChannel, number: i32) {
        let is_ending = is_ending(number, self.stop_signal);
        if is_ending && self.freeze.is_some() {
            return self.kill_late(agent).await;
        }
        if let (Some(pid), Some(signal)) = (self.main, Signal::from_named_raw(number)) {
            // Signal the whole group, as a terminal does, so that a shell's children receive it too. The process has
            // not been reaped yet, so its id cannot have been reused.
            let _ = kill_process_group(pid, signal);
        }
        if is_ending {
            self.may_freeze = false;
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

    /// Kills all processes. A process that waits for the mount of a hung agent exits only once that mount has ended.
    async fn kill(&mut self) {
        self.freeze = None;
        if let Some(path) = self.mount.clone() {
            let limit = self.kill_at.left() + MOUNT_EXIT_MAX;
            let is_stuck = timeout(limit, self.until_killed()).await.is_err();
            if is_stuck
                && !mount::abort(&path)
                && let Some(agent) = self.agent.filter(|agent| getppid() == Some(*agent))
            {
                print_error(format_args!("cairn guard: killing the agent, because its mount hangs"));
                let _ = kill_process(agent, Signal::KILL);
            }
        }
        self.until_killed().await;
    }

    async fn until_killed(&mut self) {
        let slice = self.slice.clone();
        kill_all(slice.as_ref(), |pid, status| self.note(pid, status)).await;
    }

    fn note(&mut self, pid: Pid, status: WaitStatus) {
        if Some(pid) == self.main {
            self.ended.get_or_insert(status);
        }
    }
}

/// Kills this process's descendants and those in the slice, and waits for them. Calls `ended` for each reaped child.
pub(super) async fn kill_all(slice: Option<&Slice>, ended: impl FnMut(Pid, WaitStatus)) {
    let fenced = async {
        if let Some(slice) = slice {
            slice.until_fenced().await;
        }
    };
    tokio::join!(fenced, descendants::end(ended));
}

/// Waits until a manager has started the application. Any other command is the application itself.
async fn until_started(slice: Option<&Slice>) {
    while slice.is_some_and(|slice| slice.is_managed() && !slice.started_file().exists()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the command is frozen. The next call waits until it no longer is. Cancel-safe.
async fn keep_frozen(freeze: Option<&mut Suspension<Slice>>) -> Result<(), String> {
    let Some(freeze) = freeze else { return pending().await };
    if !freeze.is_complete {
        return freeze.complete().await;
    }
    while !freeze.is_broken() {
        freeze.freeze()?;
        sleep(FROZEN_CHECK_INTERVAL).await;
    }
    Err("another process has resumed it without a lease".into())
}
