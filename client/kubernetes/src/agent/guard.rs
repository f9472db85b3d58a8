//! The guard of a volume: it pauses the pods, and fences them before the lease expires (R5).
//!
//! Pods outlive the driver's container, so their guard must too. It moves to the host (`detach`), and renews the lease
//! itself once its agent is gone (`renewal`). After its run it still keeps the lease, because the last state may not be
//! saved yet. It exits when the next guard takes charge, the volume is unstaged, or its disk or lease is lost.

mod detach;
mod renewal;

use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_client_agent::host::GuardMessage;
use cairn_client_agent::machine::Ended;
use cairn_client_guard::gate::{InCharge, Opening};
use cairn_client_guard::messages::{AgentChannel, AgentMessage, PauseEnd, PauseReport};
use cairn_client_guard::process::Pause;
use cairn_client_protocol::lease::{Alarm, Moment};
use cairn_client_terminal::globals::Globals;
use rustix::process::{Signal, getpid};
use tokio::task::{JoinHandle, LocalSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::directory::VolumeDir;
use super::pods::Pods;
use super::spec::POD_GRACE;
use renewal::Renewal;

/// Interval at which the guard checks whether it is in charge, and whether evicted pods have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The end of a run whose pods were not shut down in order.
pub(super) const KILLED: Ended = Ended { code: None, signal: Some(Signal::KILL.as_raw()), left: 0 };

/// Arguments of a volume's guard.
#[derive(Debug, clap::Args)]
pub struct GuardArgs {
    /// Directory of the volume.
    dir: PathBuf,
    /// Kill the pods if the lease is not renewed in time.
    #[arg(long)]
    fence: bool,
}

/// The reason why a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunEnd {
    /// The evicted pods have ended, or have used up their time.
    Stopped,
    /// The lease, the mount or the disk is lost.
    Aborted,
    /// The lease was not renewed in time.
    Late,
}

/// `cairn kubernetes guard`. Must be called while the process has only one thread.
pub fn run(globals: &Globals, args: GuardArgs) -> ExitCode {
    let detached = detach::from_container();
    let guarded = async {
        let mut agent = AgentChannel::at_stdin()?;
        match detached.and_then(|()| Guard::new(globals, args)) {
            Ok(guard) => guard.serve(&mut agent).await,
            Err(error) => {
                agent.send(GuardMessage::Failed(error.to_string())).await;
                Err(error)
            }
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| LocalSet::new().block_on(&runtime, guarded))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

struct Guard {
    pods: Pods,
    fences: bool,
    has_mount: bool,
    renewal: Renewal,
    /// Fires when the pods must be fenced.
    deadline: Alarm,
    /// The last write of the deadline to the guard's file.
    recording: Option<JoinHandle<io::Result<()>>>,
    pause: Option<Pause<Pods>>,
    /// Time at which evicted pods are killed.
    grace_until: Option<Instant>,
}

impl Guard {
    fn new(globals: &Globals, args: GuardArgs) -> io::Result<Self> {
        let dir = VolumeDir::at(args.dir);
        let spec = dir.spec().map_err(|error| {
            let path = dir.path().display();
            io::Error::other(format!(
                "cannot read {path} on the host: {error}; mount it at the same path in the driver"
            ))
        })?;
        Ok(Self {
            pods: Pods::of(dir)?,
            fences: args.fence,
            has_mount: spec.parameters.has_mount,
            renewal: Renewal::prepare(globals.endpoints(), spec),
            deadline: Alarm::new()?,
            recording: None,
            pause: None,
            grace_until: None,
        })
    }

    async fn serve(mut self, agent: &mut AgentChannel) -> io::Result<()> {
        let Some(AgentMessage::Until { kill, .. }) = agent.order().await else { return Ok(()) };
        self.deadline.set(kill)?;
        let own = match self.pods.thaw().and_then(|()| self.pods.dir.gate().open(kill)) {
            Ok(own) => own,
            Err(error) => {
                agent.send(GuardMessage::Failed(error.to_string())).await;
                return Err(error);
            }
        };
        agent.send(GuardMessage::Started { pid: getpid().as_raw_nonzero().get() }).await;
        let watched = self.watch(agent, &own).await;
        let end = *watched.as_ref().unwrap_or(&RunEnd::Aborted);
        self.resume(agent, PauseEnd::Interrupted).await;
        if self.pods.dir.gate().in_charge(&own) == InCharge::Other {
            return Ok(());
        }
        if end == RunEnd::Late {
            agent.send(GuardMessage::Stopping).await;
        }
        let must_fence = self.fences || self.grace_until.is_some();
        let closed = if must_fence { self.pods.until_fenced().await } else { self.pods.dir.gate().close() };
        let is_orderly = end == RunEnd::Stopped && closed.is_ok();
        agent
            .send(GuardMessage::Ended(if is_orderly { Ended { code: Some(0), ..Ended::default() } } else { KILLED }))
            .await;
        if let Err(error) = closed.and(watched) {
            self.pods.dir.record_guard_error(&error);
        }
        let pods = self.pods.clone();
        // At the latest, this ends when the kubelet has removed the pods.
        let fenced = async {
            while !pods.repeat_fence() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let kept = async { if end == RunEnd::Late { Ok(()) } else { self.keep_lease(&own).await } };
        tokio::join!(kept, fenced).0
    }

    /// Moves the fence, and records its time for the plugin, which stands in for a dead guard.
    fn extend(&mut self, own: &Opening, deadline: Moment) -> io::Result<()> {
        // The fence must not wait for the disk. A skipped or failed write leaves an earlier time, which is safe.
        if self.recording.as_ref().is_none_or(JoinHandle::is_finished) {
            let own = own.clone();
            self.recording = Some(spawn_blocking(move || own.set_deadline(deadline)));
        }
        self.deadline.set(deadline)
    }

    /// Serves the agent until the run ends, or until this guard is no longer in charge.
    async fn watch(&mut self, agent: &mut AgentChannel, own: &Opening) -> io::Result<RunEnd> {
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let paused = async {
                match &mut self.pause {
                    Some(pause) => (pause.number, pause.next().await),
                    None => pending().await,
                }
            };
            let has_agent = !self.renewal.is_started();
            tokio::select! {
                // If the guard was suspended, handle queued renewals before its expired timer.
                biased;
                order = agent.order(), if has_agent => match order {
                    Some(AgentMessage::Until { kill, .. }) => self.extend(own, kill)?,
                    Some(AgentMessage::Pause { number, limit }) => {
                        self.resume(agent, PauseEnd::Interrupted).await;
                        self.pause = Some(Pause::new(number, limit, Some(self.pods.clone())));
                    }
                    Some(AgentMessage::Resume { number }) => {
                        if self.pause.as_ref().is_some_and(|pause| pause.number == number) {
                            self.resume(agent, PauseEnd::Resumed).await;
                        }
                    }
                    Some(AgentMessage::Signal(_)) => {
                        self.grace_until.get_or_insert(Instant::now() + POD_GRACE);
                        checks.reset_immediately();
                    }
                    Some(AgentMessage::Kill) => return Ok(RunEnd::Aborted),
                    None => {
                        self.pause = None;
                        self.renewal.start();
                        if self.has_mount {
                            return Ok(RunEnd::Aborted);
                        }
                    }
                },
                term = self.renewal.next() => match term {
                    Some(term) => self.extend(own, term.kill_at())?,
                    None => return Ok(RunEnd::Aborted),
                },
                _ = self.deadline.ring() => return Ok(RunEnd::Late),
                (number, frozen) = paused => match frozen {
                    Ok(processes) => agent.report(number, PauseReport::Stopped(processes)).await,
                    Err(end) => self.resume(agent, end).await,
                },
                _ = checks.tick() => {
                    if self.pods.dir.gate().in_charge(own) != InCharge::Same || self.pods.dir.disk_failure().is_some() {
                        return Ok(RunEnd::Aborted);
                    }
                    // Keep the list current on which a fence falls back.
                    self.pods.list()?;
                    if let Some(until) = self.grace_until && (self.pods.evict()? || until <= Instant::now()) {
                        return Ok(RunEnd::Stopped);
                    }
                }
            }
        }
    }

    /// Ends the pause, if there is one.
    async fn resume(&mut self, agent: &mut AgentChannel, end: PauseEnd) {
        if let Some(pause) = self.pause.take() {
            let number = pause.number;
            agent.report(number, pause.end(end)).await;
        }
    }

    /// Renews the lease while this host may still save the last state. The renewals end with `self`.
    async fn keep_lease(mut self, own: &Opening) -> io::Result<()> {
        self.renewal.start();
        let dir = &self.pods.dir;
        while dir.is_staged() && dir.gate().in_charge(own) != InCharge::Other && dir.disk_failure().is_none() {
            tokio::select! {
                biased;
                term = self.renewal.next() => match term {
                    Some(term) => self.deadline.set(term.end())?,
                    None => break,
                },
                _ = self.deadline.ring() => break,
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
        Ok(())
    }
}
