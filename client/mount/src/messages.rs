//! The messages between an agent and the mount [service](super::service). A connection carries one request and its
//! reply. Each is one packet of JSON, with at most one descriptor.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect, recvmsg, sendmsg, socket_with,
};
use serde::{Deserialize, Serialize};

/// The path of `cairn-mount.socket`.
const SOCKET: &str = "/run/cairn-mount.sock";
/// Maximum size of a message, in bytes. A refusal can name a path.
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Longest wait for the service.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A request. An update of the package restarts no agent, so later releases must still serve these.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Cover the directory that comes with the request. The FUSE device comes with the reply.
    Mount,
    /// Abort and remove the mount with this name.
    Unmount(String),
}

/// The name of the mount in the table of mounts, or the reason for a refusal.
pub(super) type Reply = Result<String, String>;

/// An agent's connection to the service.
pub(super) struct Connection(OwnedFd);

impl Connection {
    /// Returns `None` if this machine has no service, or this user may not use it.
    pub(super) fn open() -> Option<Self> {
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).ok()?;
        set_socket_timeout(&socket, Timeout::Send, Some(TIMEOUT)).ok()?;
        set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT)).ok()?;
        connect(&socket, &SocketAddrUnix::new(SOCKET).ok()?).ok()?;
        Some(Self(socket))
    }

    /// Sends a request, and returns the name and the descriptor in its reply.
    pub(super) fn call(
        self,
        request: &Request,
        file: Option<BorrowedFd<'_>>,
    ) -> io::Result<(String, Option<OwnedFd>)> {
        send(&self.0, request, file)?;
        let (reply, file) = receive(&self.0)?;
        let reply: Reply =
            serde_json::from_slice(&reply).map_err(|_| io::Error::other("it has ended without a reply"))?;
        Ok((reply.map_err(io::Error::other)?, file))
    }
}

pub(super) fn send(socket: impl AsFd, message: &impl Serialize, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut attached = SendAncillaryBuffer::new(&mut space);
    attached.push(SendAncillaryMessage::ScmRights(file.as_slice()));
    retry_on_intr(|| sendmsg(&socket, &[IoSlice::new(&bytes)], &mut attached, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Receives the bytes of one message, and its descriptor.
pub(super) fn receive(socket: impl AsFd) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
    let mut bytes = vec![0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut attached = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        recvmsg(&socket, &mut [IoSliceMut::new(&mut bytes)], &mut attached, RecvFlags::CMSG_CLOEXEC)
    })?;
    bytes.truncate(received.bytes);
    let file = attached.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((bytes, file))
}
