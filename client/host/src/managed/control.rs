//! The control socket: receives a cluster manager's orders to the agent, and reports the agent's role.
//!
//! ```text
//! cairn order ──request──► Server ──order──► Control ──► Driver, Machine
//!             ◄───reply───        ◄─status──
//! ```
//!
//! Each connection has its own task, which waits until the state machine has accepted the order and its role has
//! settled. An order that times out is cancelled. While the agent is promoted, each status request also checks which
//! node owns the name.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use cairn_client_agent::driver::Orders;
use cairn_client_agent::machine::{Machine, Order, Role};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use futures::future::LocalBoxFuture;
use rustix::process::geteuid;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::epoch::EpochFile;
use super::message::{self, ControlReply, ControlRequest, EXCHANGE_MAX, receive, send, short};
use crate::managed::args::OrderArg;
use crate::signals::Signals;

/// Maximum number of concurrent requests. Others wait.
const REQUESTS_MAX: usize = 16;
/// Upper limit on the time-out of an order.
const WITHIN_MAX: Duration = Duration::from_hours(24);
/// Longest time that a start or a demotion waits for the newest version.
const COPY_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the machine to cancel an order.
const CANCEL_MAX: Duration = Duration::from_millis(200);
/// Shortest time-out of a request to the cluster.
const STATUS_MIN: Duration = Duration::from_millis(500);
/// Promotion score of a machine that has the newest version. Each missing version subtracts one.
const SCORE_FRESH: u64 = 100;
/// Promotion score of the promoted machine.
const SCORE_PROMOTED: u64 = 200;
/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

/// The latest order sent to the state machine, with its sequence number.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    number: u64,
    order: Option<Order>,
}

/// The latest status of the state machine.
#[derive(Clone, Debug, Default)]
struct MachineStatus {
    /// Sequence number of the last order that it accepted.
    taken: u64,
    role: Role,
    epoch: Option<Epoch>,
    received: Option<Version>,
    trouble: String,
    /// The error, if the epoch file could not be written.
    unwritten: Option<String>,
}

/// The source of an agent's orders.
pub(super) struct Control {
    orders: watch::Receiver<Sent>,
    latest: watch::Sender<MachineStatus>,
    taken: u64,
    signals: Signals,
    /// Whether a termination signal has been received.
    is_ending: bool,
    epoch: EpochFile,
    path: PathBuf,
}

impl Control {
    /// Creates the socket and starts serving it. Must be called within a runtime.
    ///
    /// With `resumed`, orders are executed only after the state left by a killed agent has been saved.
    pub(super) fn listen(
        path: &Path,
        name: Name,
        endpoints: Vec<String>,
        state: &Path,
        resumed: bool,
    ) -> io::Result<Self> {
        let signals = Signals::listen()?;
        // A killed agent may have left its socket behind.
        let _ = fs::remove_file(path);
        let (_folder, near) = short(path)?;
        let listener = UnixListener::bind(&near)?;
        fs::set_permissions(&near, fs::Permissions::from_mode(0o600))?;
        let (sender, orders) = watch::channel(Sent::default());
        let role = if resumed { Role::Promoting } else { Role::Unpromoted };
        let trouble = "the local node does not reply".into();
        let (latest, reports) = watch::channel(MachineStatus { role, trouble, ..MachineStatus::default() });
        let server = Server { name, state: state.into(), endpoints, orders: sender, latest: reports };
        tokio::spawn(accept(listener, Arc::new(server)));
        let epoch = EpochFile::new(state);
        Ok(Self { orders, latest, taken: 0, signals, is_ending: false, epoch, path: path.into() })
    }

    /// Waits for a termination signal.
    pub(super) async fn end(&mut self) {
        self.signals.end().await;
    }
}

impl Orders for Control {
    fn next(&mut self) -> LocalBoxFuture<'_, Order> {
        Box::pin(async move {
            loop {
                tokio::select! {
                    order = self.signals.next() => match order {
                        Order::End(_) if self.is_ending => return Order::Cancel,
                        order => {
                            self.is_ending |= matches!(order, Order::End(_));
                            return order;
                        }
                    },
                    Ok(()) = self.orders.changed() => {
                        let Sent { number, order } = *self.orders.borrow_and_update();
                        self.taken = number;
                        if let Some(order) = order {
                            return order;
                        }
                    }
                }
            }
        })
    }

    fn observe(&mut self, machine: &Machine) {
        let written = self.epoch.update(machine);
        self.latest.send_replace(MachineStatus {
            taken: self.taken,
            role: machine.role(),
            epoch: machine.owned().map(|(epoch, _)| epoch),
            received: machine.received(),
            trouble: machine.trouble().unwrap_or_default().into(),
            unwritten: written.err().map(|error| format!("cannot write the epoch file: {error}")),
        });
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

async fn accept(listener: UnixListener, server: Arc<Server>) {
    let slots = Arc::new(Semaphore::new(REQUESTS_MAX));
    let mut backoff = ACCEPT_BACKOFF;
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(backoff.next_delay()).await;
            continue;
        };
        let server = Arc::clone(&server);
        tokio::spawn(async move {
            let _slot = slot;
            // The client may have disconnected.
            let _ = server.serve(stream).await;
        });
    }
}

/// Serves requests on the control socket.
struct Server {
    name: Name,
    /// The path of the state.
    state: PathBuf,
    /// Endpoints, with the local node first.
    endpoints: Vec<String>,
    orders: watch::Sender<Sent>,
    latest: watch::Receiver<MachineStatus>,
}

impl Server {
    async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let user = stream.peer_cred()?.uid();
        if user != 0 && user != geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let request: ControlRequest = timeout(EXCHANGE_MAX, receive(&mut stream)).await??;
        let until = Instant::now() + Duration::from_millis(request.within_ms).min(WITHIN_MAX);
        let answer = match request.order {
            OrderArg::Status => self.status(until).await,
            OrderArg::Receive => self.receive(until).await,
            OrderArg::Promote => self.promote(until).await,
            OrderArg::Demote => self.demote(until).await,
        };
        timeout(EXCHANGE_MAX, send(&mut stream, &answer)).await?
    }

    fn send(&self, order: Order) -> u64 {
        let mut number = 0;
        self.orders.send_modify(|sent| {
            number = sent.number + 1;
            *sent = Sent { number, order: Some(order) };
        });
        number
    }

    /// Sends an order and waits for it to succeed or fail. Cancels it at `until`.
    async fn execute(&self, order: Order, until: Instant) -> MachineStatus {
        let number = self.send(order);
        match self.settled(number, until).await {
            Some(latest) => latest,
            None => {
                let number = self.send(Order::Cancel);
                let mut latest = self.latest.clone();
                // Wait for the state machine to report the reason. It cannot while it is still waiting for its node.
                let _ = timeout(CANCEL_MAX, latest.wait_for(|latest| latest.taken >= number)).await;
                self.latest.borrow().clone()
            }
        }
    }

    /// Waits until the state machine has accepted order `number` and its role has settled. Returns `None` on
    /// time-out.
    async fn settled(&self, number: u64, until: Instant) -> Option<MachineStatus> {
        let mut latest = self.latest.clone();
        let settled = |latest: &MachineStatus| {
            latest.taken >= number && !matches!(latest.role, Role::Promoting | Role::Demoting)
        };
        let latest = timeout_at(until, latest.wait_for(settled)).await.ok()?.ok()?.clone();
        Some(latest)
    }

    async fn promote(&self, until: Instant) -> ControlReply {
        let latest = self.execute(Order::Promote, until).await;
        if latest.role == Role::Promoted
            && let Some(why) = latest.unwritten
        {
            self.send(Order::Demote);
            return answer(false, latest.role, why);
        }
        answer(latest.role == Role::Promoted, latest.role, latest.trouble)
    }

    async fn demote(&self, until: Instant) -> ControlReply {
        let latest = self.execute(Order::Demote, until).await;
        if latest.role == Role::Unpromoted {
            self.receive(until).await
        } else {
            answer(false, latest.role, latest.trouble)
        }
    }

    /// Waits at most [`COPY_MAX`] for the newest version, so that this machine has the best promotion score.
    async fn receive(&self, until: Instant) -> ControlReply {
        let until = until.min(Instant::now() + COPY_MAX);
        // An agent that replaces a killed one saves the state first.
        self.settled(0, until).await;
        if self.latest.borrow().role == Role::Unpromoted
            && let Ok(Some(head)) = self.head(until).await
        {
            let mut latest = self.latest.clone();
            let _ = timeout_at(until, latest.wait_for(|latest| latest.received >= Some(head))).await;
        }
        self.status(until).await
    }

    async fn status(&self, until: Instant) -> ControlReply {
        let latest = self.latest.borrow().clone();
        match (latest.role, latest.epoch) {
            (Role::Promoted | Role::Demoting, Some(epoch)) => self.check_owner(latest, epoch, until).await,
            (Role::Unpromoted | Role::Promoting, _) => self.rate(until).await,
            _ => answer(true, latest.role, latest.trouble),
        }
    }

    /// Checks with any node that `epoch` is still current and the name still has an owner.
    async fn check_owner(&self, latest: MachineStatus, epoch: Epoch, until: Instant) -> ControlReply {
        let shown = Client::new(self.endpoints.clone(), left(until)).show_lagging(&self.name).await;
        let name = &self.name;
        match shown {
            Ok(shown) if shown.summary.epoch == epoch && shown.summary.owner.is_some() => {
                answer(true, latest.role, latest.unwritten.unwrap_or_default())
            }
            Ok(shown) => {
                let owner = shown.summary.owner.map_or_else(|| "no node".into(), |owner| owner.to_string());
                let now = shown.summary.epoch;
                let why =
                    format!("{name} was taken over: {owner} owns it in epoch {now}, and this node had epoch {epoch}");
                answer(true, Role::Lost, why)
            }
            Err(error) if error.code == Code::NotFound => answer(true, Role::Lost, format!("{name} was removed")),
            // Stopping the application would not help, and its saves are fenced by the epoch. A lease expires by
            // itself.
            Err(error) => {
                let why =
                    format!("the owner of {name} is unknown, so the application keeps running: {}", error.message);
                answer(true, self.latest.borrow().role, why)
            }
        }
    }

    /// Queries the local node for the newest version. Returns `None` if there is none yet.
    async fn head(&self, until: Instant) -> Result<Option<Version>, Error> {
        let node = self.endpoints.iter().take(1).cloned().collect();
        match Client::new(node, left(until)).show_lagging(&self.name).await {
            Ok(shown) => Ok(shown.summary.head),
            Err(error) if error.code == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Computes this machine's promotion score from the number of versions it lacks.
    async fn rate(&self, until: Instant) -> ControlReply {
        let head = self.head(until).await;
        let MachineStatus { role, received, trouble, .. } = self.latest.borrow().clone();
        let (score, why) = match (head, received) {
            (Err(error), _) => (None, error.message),
            // Before the first version exists, prefer a machine that already has a state.
            (Ok(None), _) if self.state.exists() => (Some(SCORE_FRESH), String::new()),
            (Ok(None), _) => (Some(SCORE_FRESH / 2), String::new()),
            (Ok(Some(_)), None) => (Some(1), trouble),
            (Ok(Some(head)), Some(received)) => {
                let missing = head.0.saturating_sub(received.0);
                (Some(SCORE_FRESH.saturating_sub(missing).max(2)), String::new())
            }
        };
        ControlReply { score, ..answer(true, role, why) }
    }
}

/// Returns the time left until `until`, but at least [`STATUS_MIN`].
fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now()).max(STATUS_MIN)
}

fn answer(done: bool, role: Role, why: String) -> ControlReply {
    let score = (role == Role::Promoted).then_some(SCORE_PROMOTED);
    ControlReply { done, role: message::role_name(role).into(), score, why }
}
