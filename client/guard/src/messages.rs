//! Messages between an agent and its guard: one JSON object per line, over a socket pair.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_agent::host::GuardMessage;
use cairn_client_protocol::lease::{Moment, Term};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Time-out for sending an order to the guard.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A message from the agent to the guard. The guard of a command takes a closed socket for `Kill`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum AgentMessage {
    /// Sets the lease deadlines: send the stop signal to the command at `stop` and kill it at `kill`, unless they are
    /// extended. The first such order starts the command.
    Until { stop: Moment, kill: Moment },
    /// Forwards a signal to the command.
    Signal(i32),
    /// Kills the command and all its descendants.
    Kill,
    /// Stops all processes of the command, for at most `limit`.
    Pause { number: u64, limit: Duration },
    /// Ends that pause.
    Resume { number: u64 },
}

/// A line from the guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    Command(GuardMessage),
    /// A report about the pause with this number.
    Pause(u64, PauseReport),
}

/// A step of a pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PauseReport {
    /// These are all processes of the command, and none of them can run.
    Stopped(Vec<i32>),
    /// The processes run again after this time.
    Ended(PauseEnd, Duration),
}

/// The reason why a pause has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PauseEnd {
    /// The agent has ended it.
    Resumed,
    /// It has reached its limit.
    Expired,
    /// The command is being stopped, or has exited.
    Interrupted,
    /// The command could not be stopped, for this reason.
    Failed(String),
}

/// The channel to the guard. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct GuardChannel(Arc<Mutex<OwnedWriteHalf>>);

impl GuardChannel {
    pub(crate) fn new(socket: OwnedWriteHalf) -> Self {
        Self(Arc::new(Mutex::new(socket)))
    }

    /// Sends the deadlines of a renewed lease.
    pub(crate) async fn extend(&self, term: Term) {
        self.send(AgentMessage::Until { stop: term.stop_at(), kill: term.kill_at() }).await;
    }

    /// Sends an order to the guard. If the guard has exited, its reports end.
    pub(crate) async fn send(&self, order: AgentMessage) {
        let Ok(mut line) = serde_json::to_string(&order) else { return };
        line.push('\n');
        // A suspended guard does not read. In that case the agent kills the command itself.
        let _ = timeout(SEND_TIMEOUT, async { self.0.lock().await.write_all(line.as_bytes()).await }).await;
    }
}

/// A guard's connection to the agent.
pub struct AgentChannel {
    orders: Lines<BufReader<OwnedReadHalf>>,
    reports: OwnedWriteHalf,
}

impl AgentChannel {
    /// Opens the socket that the agent has passed as standard input.
    pub fn at_stdin() -> io::Result<Self> {
        let (orders, reports) = socket_at_stdin()?.into_split();
        Ok(Self { orders: BufReader::new(orders).lines(), reports })
    }

    /// Waits for the next order. Returns `None` if the agent has exited or sent an invalid message. Cancel-safe.
    pub async fn order(&mut self) -> Option<AgentMessage> {
        let line = self.orders.next_line().await.ok()??;
        serde_json::from_str(&line).ok()
    }

    /// Sends the agent a message about the command.
    pub async fn send(&mut self, message: GuardMessage) {
        self.write(&Line::Command(message)).await;
    }

    /// Reports on the pause with this number.
    pub async fn report(&mut self, pause: u64, report: PauseReport) {
        self.write(&Line::Pause(pause, report)).await;
    }

    async fn write(&mut self, line: &Line) {
        let Ok(mut line) = serde_json::to_string(line) else { return };
        line.push('\n');
        // The write fails only if the agent has exited.
        let _ = self.reports.write_all(line.as_bytes()).await;
    }
}

/// Returns the socket that the parent process has passed as standard input.
pub fn socket_at_stdin() -> io::Result<UnixStream> {
    let socket = StdStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}
