//! Payload transfers on blocking threads. Sending uses `sendfile` where it works. Receiving uses one block-sized
//! buffer.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_store::digest::BLOCK_BYTES;
use cairn_store::disk::AlignedBuffer;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::env::{PayloadLimits, ReadAt, Sink};

/// Process-wide counter, with which tests check that `sendfile` was used.
static SENDFILE_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the number of bytes that this process has sent with `sendfile`.
pub fn sendfile_bytes() -> u64 {
    SENDFILE_BYTES.load(Ordering::Relaxed)
}

/// Callback that receives the number of newly transferred bytes. An error aborts the transfer.
pub(super) type Moved<'a> = dyn FnMut(u64) -> io::Result<()> + 'a;

/// A socket outside tokio.
pub(super) enum Blocking {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl AsFd for Blocking {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }
}

impl Blocking {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => (&*stream).read(buffer),
            Self::Unix(stream) => (&*stream).read(buffer),
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => (&*stream).write(bytes),
            Self::Unix(stream) => (&*stream).write(bytes),
        }
    }

    fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_nonblocking(nonblocking),
            Self::Unix(stream) => stream.set_nonblocking(nonblocking),
        }
    }

    /// Waits until the socket is writable, for at most `idle`.
    fn wait_writable(&self, idle: Duration) -> io::Result<()> {
        let idle = Timespec::try_from(idle).map_err(io::Error::other)?;
        loop {
            match poll(&mut [PollFd::new(self, PollFlags::OUT)], Some(&idle)) {
                Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
                Ok(_) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }
}

/// Sends `source` from `offset` up to the size it had when it was opened. Times out if the receiver accepts nothing
/// for `limits.idle`. The socket's own time-out is not enough, because `sendfile` restarts it every few pages.
pub(super) fn send(
    socket: &Blocking,
    source: &dyn ReadAt,
    offset: u64,
    limits: PayloadLimits,
    moved: &mut Moved<'_>,
) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let mut at = match source.file() {
        Some(file) => send_file(socket, source, file, offset, limits.idle, moved)?,
        None => offset,
    };
    let mut buffer = Vec::new();
    while at < source.size() {
        buffer.resize(limits.next_block(source.size() - at), 0);
        source.read_exact_at(&mut buffer, at)?;
        write_all(socket, &buffer, limits.idle, moved)?;
        at += buffer.len() as u64;
    }
    Ok(())
}

/// Sends `source` from `at` with `sendfile`, as far as the kernel supports that. Returns the offset that it reached.
fn send_file(
    socket: &Blocking,
    source: &dyn ReadAt,
    file: &File,
    mut at: u64,
    idle: Duration,
    moved: &mut Moved<'_>,
) -> io::Result<u64> {
    while at < source.size() {
        let mut extent = source.extent_at(at);
        let count = usize::try_from(extent.end - extent.start).unwrap_or(usize::MAX).min(BLOCK_BYTES);
        match rustix::fs::sendfile(socket, file, Some(&mut extent.start), count) {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file was truncated")),
            Ok(sent) => {
                at += sent as u64;
                SENDFILE_BYTES.fetch_add(sent as u64, Ordering::Relaxed);
                moved(sent as u64)?;
            }
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => socket.wait_writable(idle)?,
            // The file system, the socket or a sandbox does not support the call.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => break,
            Err(e) => return Err(e.into()),
        }
    }
    Ok(at)
}

fn write_all(socket: &Blocking, mut bytes: &[u8], idle: Duration, moved: &mut Moved<'_>) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                bytes = bytes.get(written..).unwrap_or_default();
                moved(written as u64)?;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => socket.wait_writable(idle)?,
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn read_all(socket: &Blocking, block: &mut [u8], moved: &mut Moved<'_>) -> io::Result<()> {
    let mut filled = 0;
    while filled < block.len() {
        match socket.read(block.get_mut(filled..).unwrap_or_default()) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => {
                filled += read;
                moved(read as u64)?;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Err(io::ErrorKind::TimedOut.into()),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Receives `length` bytes, a block at a time.
pub(super) fn receive(
    socket: &Blocking,
    length: u64,
    sink: &mut dyn Sink,
    limits: PayloadLimits,
    moved: &mut Moved<'_>,
) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    let mut buffer = AlignedBuffer::new(limits.next_block(length));
    let mut left = length;
    while left > 0 {
        let count = limits.next_block(left);
        let block = buffer.get_mut(..count).unwrap_or_default();
        read_all(socket, block, moved)?;
        sink.block(block)?;
        left -= count as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_store::disk::Disk;
    use cairn_store::id::Incarnation;
    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;

    #[test]
    fn payload_is_copied_if_sendfile_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::create(folder.path(), Incarnation(uuid::Uuid::nil())).unwrap();
        let bytes: Vec<u8> = (0..5000_u32).map(|at| (at % 251) as u8).collect();
        File::create_new(disk.spool().join("f")).unwrap().write_all(&bytes).unwrap();
        let source = disk.open_spool("f").unwrap();
        let (near, mut far) = UnixStream::pair().unwrap();
        // Linux refuses `sendfile` to a descriptor in append mode.
        fcntl_setfl(&near, OFlags::APPEND).unwrap();
        assert_eq!(rustix::fs::sendfile(&near, source.file().unwrap(), Some(&mut 0), 1), Err(Errno::INVAL));

        let mut counted = 0;
        let mut moved = |more| {
            counted += more;
            Ok(())
        };
        let limits = PayloadLimits { idle: Duration::from_secs(60), rate_min: 1, rate_max: 0, block_bytes: 1000 };
        send(&Blocking::Unix(near), source.as_ref(), 7, limits, &mut moved).unwrap();
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();
        assert_eq!((received.as_slice(), counted), (&bytes[7..], 4993));
    }
}
