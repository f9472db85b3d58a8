//! Runs one volume's agent, again and again, until the volume has left this host or the driver stops.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::proc::OWN_PROGRAM;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::demand::{Circumstances, Condition, Step};
use super::evictions::{Evictions, reference};
use super::requests::Requests;
use super::{abandonment, first_use, meter};
use crate::agent::plugin::{Notice, Reason, Request};
use crate::agent::pods::Pods;
use crate::agent::spec::Spec;
use crate::agent::{EXIT_NO_STATE, Mode};
use crate::events::Event;
use crate::handle::Kubernetes;

/// Delays before a failed agent is restarted.
const RESTART_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(5));
/// Interval at which the demand for the volume is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a wait becomes an event. A shorter one is part of every move.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the kubelet after a reboot. It is shorter than the head start that other hosts give this one.
const KUBELET_WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest time without a heartbeat before an agent is restarted.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The values that all supervisors share.
pub(super) struct Shared {
    pub(super) endpoints: Vec<String>,
    fencing: bool,
    pub(super) kube: Kubernetes,
    /// The volumes that have a supervisor. Volumes are staged, unstaged and pruned under this lock.
    staged: Mutex<BTreeMap<Name, watch::Sender<Condition>>>,
    is_stopping: AtomicBool,
}

impl Shared {
    pub(super) fn new(endpoints: Vec<String>, fencing: bool, kube: Kubernetes) -> Self {
        Self { endpoints, fencing, kube, staged: Mutex::default(), is_stopping: AtomicBool::default() }
    }

    pub(super) fn local_node(&self, timeout: Duration) -> Client {
        Client::new(self.endpoints.iter().take(1).cloned().collect(), timeout)
    }

    pub(super) fn staged(&self) -> MutexGuard<'_, BTreeMap<Name, watch::Sender<Condition>>> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(super) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

pub(super) struct Supervisor {
    pub(super) shared: Arc<Shared>,
    pub(super) spec: Spec,
    pub(super) pods: Pods,
    pub(super) condition: watch::Sender<Condition>,
}

impl Supervisor {
    pub(super) async fn run(self) {
        let evictions = Evictions { shared: &self.shared, spec: &self.spec, pods: &self.pods };
        tokio::select! {
            () = self.run_agents() => {}
            never = meter::keep_measuring(&self) => never,
            never = evictions.keep_deleting() => never,
            never = evictions.stand_in_for_guard(self.shared.fencing) => never,
        }
    }

    async fn run_agents(&self) {
        let mut backoff = RESTART_BACKOFF;
        // Without this wait, the volume would be deleted here just before its pod returns.
        let mut condition = self.condition.subscribe();
        let _ = timeout(KUBELET_WAIT_MAX, condition.wait_for(|condition| !condition.awaits_kubelet)).await;
        let mut is_abandoned = false;
        loop {
            is_abandoned &= !self.is_wanted();
            let attempted = tokio::select! {
                attempted = self.attempt(&mut backoff, is_abandoned) => attempted,
                () = self.until_abandoned(), if !is_abandoned => {
                    is_abandoned = true;
                    Ok(false)
                }
            };
            let has_left = attempted.unwrap_or_else(|error| {
                self.report(
                    Reason::AgentFailed,
                    format!("the volume's agent has failed: {error}; see the driver's log"),
                );
                false
            });
            self.condition.send_modify(|condition| {
                condition.is_ready = false;
                condition.has_left = has_left;
            });
            // Evicted pods must be deleted before the supervisor ends.
            while has_left && self.has_only_evicted_pods() {
                sleep(CHECK_INTERVAL).await;
            }
            if self.retire(has_left) {
                return;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn until_abandoned(&self) {
        loop {
            let has_failed = self.condition.borrow().trouble.is_some();
            if self.is_unused() && abandonment::take_permission(&self.shared.kube, &self.spec.name, has_failed).await
            {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn is_unused(&self) -> bool {
        !self.is_wanted() && !self.shared.is_stopping()
    }

    fn has_only_evicted_pods(&self) -> bool {
        !self.is_wanted() && self.pods.dir.pods().is_ok_and(|pods| !pods.is_empty())
    }

    /// Ends the supervision if no further agent is needed, and returns whether it did.
    fn retire(&self, has_left: bool) -> bool {
        let mut staged = self.shared.staged();
        let is_unstaged = has_left && !self.is_wanted() && self.pods.dir.set_unstaged().is_ok();
        (is_unstaged || self.shared.is_stopping()) && staged.remove(&self.spec.name).is_some()
    }

    /// Runs an agent if the volume has a disk and a state. Returns whether it has left the volume saved and released.
    async fn attempt(&self, backoff: &mut Backoff, is_abandoned: bool) -> io::Result<bool> {
        if let Some(error) = self.pods.dir.disk_failure() {
            let text = format!(
                "the disk of {} has failed: {error}; the volume continues on another host from its last save; repair or \
                 replace the disk, and reboot the host",
                self.pods.dir.path().display()
            );
            self.report(Reason::DiskFailed, text);
            return Ok(false);
        }
        let mut code = self.run_agent(backoff, if is_abandoned { Mode::Discard } else { Mode::Continue }).await?;
        if code == Some(EXIT_NO_STATE.into()) {
            match first_use::obstacle(self.shared.kube.api(), &self.spec).await.map_err(io::Error::other)? {
                Some(text) => self.report(Reason::StateMissing, text),
                None => code = self.run_agent(backoff, Mode::Create).await?,
            }
        }
        Ok(code == Some(0))
    }

    /// Runs one agent, and returns its exit code, or `None` if it was no longer of use and was killed.
    async fn run_agent(&self, backoff: &mut Backoff, mode: Mode) -> io::Result<Option<i32>> {
        if !self.pods.dir.is_staged() {
            // The host's disk was replaced or emptied.
            self.pods.dir.set_staged(&self.spec)?;
        }
        let mut changes = self.condition.subscribe();
        self.condition.send_modify(|condition| {
            condition.is_leaving = false;
            condition.has_left = false;
        });
        let (mut agent, socket) = self.spawn(self.take_step() == Step::Leave, mode)?;
        let (notices, requests) = socket.into_split();
        let mut requests = Requests::new(requests);
        let mut notices = BufReader::new(notices).lines();
        let mut waiting_since = None;
        // Counted in checks, so that a stall of the whole host is not held against the agent.
        let mut silence = Duration::ZERO;
        loop {
            tokio::select! {
                line = notices.next_line() => match line {
                    Ok(Some(line)) => {
                        silence = Duration::ZERO;
                        self.receive(serde_json::from_str(&line)?, backoff, &mut waiting_since);
                    }
                    _ => break,
                },
                _ = changes.changed() => {}
                () = sleep(CHECK_INTERVAL) => silence += CHECK_INTERVAL,
            }
            if silence >= self.silence_max() {
                self.report(
                    Reason::AgentFailed,
                    format!("restarting the volume's agent, which has hung for {silence:?}"),
                );
                return agent.kill().await.map(|()| None);
            }
            if self.pods.dir.disk_failure().is_some() {
                // The agent would keep the lease for a save that cannot succeed.
                return agent.kill().await.map(|()| None);
            }
            if let Some(error) = self.pods.dir.take_guard_error() {
                self.report(Reason::AgentFailed, format!("the volume's guard has failed: {error}; check the host"));
            }
            if waiting_since.take_if(|since| since.elapsed() >= QUIET_WAIT_MAX).is_some() {
                let trouble = self.condition.borrow().trouble.clone();
                trouble.into_iter().for_each(|text| self.report(Reason::Waiting, text));
            }
            match self.take_step() {
                Step::Keep => requests.follow(&self.condition).await,
                Step::Leave => requests.send(Request::Leave).await,
                Step::Kill => return agent.kill().await.map(|()| None),
            }
        }
        let status = agent.wait().await?;
        // An agent that exits with a code has reported its error.
        status.code().map(Some).ok_or_else(|| io::Error::other(status.to_string()))
    }

    /// Returns the time after which a silent agent is killed. If the pods survive that, the guard must still have time to
    /// renew their lease.
    fn silence_max(&self) -> Duration {
        let spares_pods = self.condition.borrow().is_ready && !self.spec.parameters.has_mount;
        if spares_pods { SILENCE_MAX.min(self.spec.parameters.lease / 2) } else { SILENCE_MAX }
    }

    fn spawn(&self, must_leave: bool, mode: Mode) -> io::Result<(Child, UnixStream)> {
        let (own, theirs) = StdStream::pair()?;
        own.set_nonblocking(true)?;
        let mut agent = Command::new(OWN_PROGRAM);
        agent.arg0("cairn").args(["kubernetes", "volume"]).arg(self.pods.dir.path());
        agent.args(["--endpoint", &self.shared.endpoints.join(",")]);
        agent.args(self.shared.fencing.then_some("--fence")).args(must_leave.then_some("--leave"));
        agent.arg(format!("--mode={mode:?}"));
        Ok((agent.stdin(OwnedFd::from(theirs)).kill_on_drop(true).spawn()?, UnixStream::from_std(own)?))
    }

    /// Decides and records the next step at once, so that no call finds a leaving volume ready.
    fn take_step(&self) -> Step {
        let circumstances = self.circumstances();
        let mut step = Step::Keep;
        self.condition.send_if_modified(|condition| {
            step = condition.next_step(circumstances);
            if step == Step::Leave {
                *condition = Condition {
                    is_leaving: true,
                    is_ready: false,
                    asked_at: None,
                    awaits_kubelet: false,
                    trouble: None,
                    ..*condition
                };
            }
            step == Step::Leave
        });
        step
    }

    fn is_wanted(&self) -> bool {
        let circumstances = self.circumstances();
        self.condition.borrow().is_wanted(circumstances)
    }

    fn circumstances(&self) -> Circumstances {
        Circumstances {
            now: Instant::now(),
            has_pods: !self.pods.dir.pods().is_ok_and(|pods| pods.iter().all(|pod| pod.is_evicted)),
            has_mount: self.spec.parameters.has_mount,
            is_driver_stopping: self.shared.is_stopping(),
        }
    }

    fn receive(&self, notice: Notice, backoff: &mut Backoff, waiting_since: &mut Option<Instant>) {
        match notice {
            Notice::Heartbeat => {}
            Notice::SavedUntil(time) => self.condition.send_modify(|condition| condition.saved_until = time),
            Notice::WaitEnded => {
                *waiting_since = None;
                self.condition.send_modify(|condition| condition.trouble = None);
            }
            Notice::Trouble(Reason::Waiting, text) => {
                waiting_since.get_or_insert(Instant::now());
                self.condition.send_modify(|condition| condition.trouble = Some(text));
            }
            Notice::Trouble(reason, text) => self.report(reason, text),
            Notice::Ready(is_ready) => self.condition.send_modify(|condition| {
                condition.is_ready = is_ready && !condition.is_leaving;
                condition.trouble = None;
                *waiting_since = None;
                if condition.is_ready {
                    backoff.reset();
                }
            }),
        }
    }

    /// Puts an event on the claim and its pods. The event names this host, because the pod may already run on another.
    fn report(&self, reason: Reason, text: String) {
        let event = Event::warning(reason.as_str(), format!("on {}: {text}", self.shared.kube.events().host()));
        for pod in self.pods.list().unwrap_or_default() {
            self.shared.kube.on_pod(&reference(&pod), event.clone());
        }
        self.shared.kube.on_volume(self.spec.name.as_str(), event);
        if reason != Reason::StateSetAside {
            self.condition.send_modify(|condition| condition.trouble = Some(text));
        }
    }
}
