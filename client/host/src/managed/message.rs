//! The control protocol: an order and its reply are one line of JSON each, sent over a Unix socket.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_agent::machine::Role;
use cairn_client_protocol::api::Error;
use cairn_client_protocol::fault::Cause;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_store::proc::descriptor_path;
use rustix::fs::{Mode, OFlags, open};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::managed::args::{OrderArg, OrderArgs};

/// Longest line, in bytes.
const LINE_BYTES_MAX: u64 = 65_536;

/// An order to an agent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ControlRequest {
    pub(super) order: OrderArg,
    /// Time-out in milliseconds, after which the agent cancels the order.
    pub(super) within_ms: u64,
}

/// Reply to a [`ControlRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ControlReply {
    /// Whether the order was carried out.
    pub(super) done: bool,
    /// `promoted`, `unpromoted` or `lost`.
    pub(super) role: String,
    /// Promotion score of this machine, or `None` if its node does not reply.
    pub(super) score: Option<u64>,
    /// The reason why the order failed, or a description of the current problem.
    pub(super) why: String,
}

/// Returns the name of `role` in the protocol.
pub(super) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Unpromoted | Role::Promoting => "unpromoted",
        Role::Promoted | Role::Demoting => "promoted",
        Role::Lost => "lost",
    }
}

/// `cairn order`: prints the role, the promotion score (or `-`) and the reason in one line. Exits with 1 if the order was not
/// carried out.
pub async fn order(globals: &Globals, args: OrderArgs, output: &Output) -> Result<u8, Report> {
    let within = globals.timeout();
    let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
    // Wait 10% longer than the agent, so that it can cancel the order and reply first.
    let asked = timeout(
        within.saturating_add(within / 10),
        ask(&args.control, ControlRequest { order: args.order, within_ms }),
    )
    .await;
    let answer = asked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let answer = answer.map_err(|error| {
        let message = format!("the agent does not reply: {}", Cause(&error));
        Error::unavailable(message).hint("check that `cairn attend` is running")
    })?;
    let ControlReply { done, role, score, why } = answer;
    let score = score.map_or_else(|| "-".into(), |score| score.to_string());
    output.print_plain(format!("{role} {score} {}\n", why.replace('\n', " ")).as_bytes())?;
    Ok(u8::from(!done))
}

async fn ask(control: &Path, request: ControlRequest) -> io::Result<ControlReply> {
    let (_folder, path) = short(control)?;
    let mut stream = UnixStream::connect(path).await?;
    send(&mut stream, &request).await?;
    receive(&mut stream).await
}

/// Returns an equivalent path that fits the 108 bytes of a socket address. It is valid while the returned directory
/// stays open.
pub(super) fn short(path: &Path) -> io::Result<(std::os::fd::OwnedFd, PathBuf)> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let folder = open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let short = descriptor_path(&folder).join(name);
    Ok((folder, short))
}

pub(super) async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_str(&line)?)
}

/// Time-out for sending or receiving one message.
pub(super) const EXCHANGE_MAX: Duration = Duration::from_secs(5);
