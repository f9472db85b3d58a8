//! A channel of `cairn serve`: the socket that replaces the command line, the standard streams and the exit code.
//!
//! A request is a length in 4 bytes, big-endian, and then the words of a command line, separated by NUL. It may pass a
//! file, for which `-` then stands. The reply consists of lines:
//!
//! | Line | Meaning |
//! |---|---|
//! | `1TEXT`, `2TEXT` | a line of standard output or standard error, as with `--output jsonl` |
//! | empty | a heartbeat: the call is still running |
//! | `=CODE` | the exit code, which ends the call |
//! | `!` | the channel has expired, and has not read the request |
//!
//! The caller cancels a call by shutting down its side. The channel closes when the call has cleaned up.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recv, recvmsg, send};

/// Maximum size of a request's words, in bytes. Linux has the same limit for a command line by default.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// One call.
pub struct Request {
    /// The command line, which starts with the name of the program.
    pub words: Vec<OsString>,
    /// The descriptor that came with the call.
    pub file: Option<File>,
}

/// The connection to one caller.
pub struct Channel {
    socket: UnixStream,
    /// The lines that are not sent yet. Most replies are sent as a whole, and so wake the caller only once.
    pending: Mutex<Vec<u8>>,
}

impl Channel {
    /// Wraps a connected socket, and makes it blocking.
    pub fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        Ok(Self { socket, pending: Mutex::default() })
    }

    /// Blocks until the next request has arrived. Returns `None` if the caller has closed the channel, or it expires.
    pub fn next_call(&self, expiry: Option<Duration>) -> io::Result<Option<Request>> {
        if let Some(left) = expiry {
            let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
            let wait = || poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout));
            if left.is_zero() || retry_on_intr(wait)? == 0 {
                // The caller may discard the line with the end of the previous reply. Its next request must then fail.
                self.refuse_calls();
                return (&self.socket).write_all(b"!\n").map(|()| None);
            }
        }
        let mut length = [0; 4];
        let (received, file) = receive_with_descriptor(&self.socket, &mut length)?;
        if received == 0 {
            return Ok(None);
        }
        (&self.socket).read_exact(length.get_mut(received..).unwrap_or_default())?;
        let length = u32::from_be_bytes(length) as usize;
        if length > REQUEST_BYTES_MAX {
            return Err(io::Error::other(format!("it has {length} bytes, and the limit is {REQUEST_BYTES_MAX}")));
        }
        let mut bytes = vec![0; length];
        (&self.socket).read_exact(&mut bytes)?;
        let words = bytes.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).to_owned()).collect();
        Ok(Some(Request { words, file: file.map(File::from) }))
    }

    /// Fails with `WouldBlock` unless the current call is cancelled.
    pub fn poll_cancellation(&self) -> io::Result<()> {
        recv(&self.socket, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
        Ok(())
    }

    pub(super) fn stdout(&self) -> impl Write {
        Lines { channel: self, tag: b'1' }
    }

    pub(super) fn stderr(&self) -> impl Write {
        Lines { channel: self, tag: b'2' }
    }

    /// Sends the pending lines, and blocks while the caller does not read. Returns `false` if the channel is closed.
    pub(super) fn send_pending(&self) -> bool {
        let mut pending = self.pending();
        (&self.socket).write_all(&std::mem::take(&mut *pending)).is_ok()
    }

    /// Sends the remaining output and the exit code.
    pub fn end_call(&self, exit: u8) {
        self.pending().extend_from_slice(format!("={exit}\n").as_bytes());
        self.send_pending();
    }

    /// Shows the caller that this process is alive. Never blocks.
    pub fn send_heartbeat(&self) {
        // A caller whose socket is full needs no heartbeat.
        let _ = send(&self.socket, b"\n", SendFlags::DONTWAIT);
    }

    /// Makes the current call the last one.
    pub fn refuse_calls(&self) {
        // This fails only if the channel is closed already.
        let _ = self.socket.shutdown(Shutdown::Read);
    }

    /// Cancels the current call, and all later ones.
    pub fn close(&self) {
        // This fails only if the channel is closed already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    fn pending(&self) -> MutexGuard<'_, Vec<u8>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        // A forked child of the caller may hold this end too.
        self.close();
    }
}

/// A standard stream of a call.
struct Lines<'a> {
    channel: &'a Channel,
    tag: u8,
}

impl Write for Lines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut pending = self.channel.pending();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if pending.last().is_none_or(|byte| *byte == b'\n') {
                pending.push(self.tag);
            }
            pending.extend_from_slice(piece);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Receives bytes into `buffer`. Returns their number, and the descriptor that was passed with them.
pub fn receive_with_descriptor(socket: &UnixStream, buffer: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut passed = RecvAncillaryBuffer::new(&mut space);
    let mut buffers = [IoSliceMut::new(buffer)];
    let received = retry_on_intr(|| recvmsg(socket, &mut buffers, &mut passed, RecvFlags::CMSG_CLOEXEC))?;
    let descriptor = passed.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((received.bytes, descriptor))
}
