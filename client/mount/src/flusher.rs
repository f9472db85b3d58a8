//! A helper process that writes the dirty mapped pages of files through the mount. The agent serves that mount, and
//! therefore cannot use it.
//!
//! The agent sends paths that each end with a zero byte, and then an empty path. The reply is one byte: an `errno`, or 0.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_store::proc::OWN_PROGRAM;
use tokio::process::Command;

/// Longest wait for the helper.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection to the helper, which is started on demand and ends with that connection.
#[derive(Debug, Default)]
pub struct Flusher(Option<UnixStream>);

impl Flusher {
    /// Flushes these files. Blocks, and must be called within the runtime.
    pub fn flush(&mut self, files: &[PathBuf]) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        let mut helper = self.0.take().map_or_else(start, Ok)?;
        let paths = files.iter().flat_map(|file| file.as_os_str().as_bytes().iter().chain(&[0]));
        helper.write_all(&paths.copied().chain([0]).collect::<Vec<u8>>())?;
        let mut reply = [0];
        helper.read_exact(&mut reply)?;
        self.0 = Some(helper);
        match reply {
            [0] => Ok(()),
            [errno] => Err(io::Error::from_raw_os_error(errno.into())),
        }
    }
}

fn start() -> io::Result<UnixStream> {
    let (own, theirs) = UnixStream::pair()?;
    own.set_read_timeout(Some(FLUSH_TIMEOUT))?;
    own.set_write_timeout(Some(FLUSH_TIMEOUT))?;
    let theirs = OwnedFd::from(theirs);
    // The runtime reaps the process.
    Command::new(OWN_PROGRAM)
        .arg0("cairn")
        .arg("flush")
        .stdin(theirs.try_clone()?)
        .stdout(theirs)
        .process_group(0)
        .spawn()?;
    Ok(own)
}

/// `cairn flush`
pub fn run() -> ExitCode {
    let (mut agent, mut errno) = (io::stdout().lock(), 0);
    for path in io::stdin().lock().split(0).map_while(Result::ok) {
        if path.is_empty() {
            if agent.write_all(&[std::mem::take(&mut errno)]).and_then(|()| agent.flush()).is_err() {
                return ExitCode::FAILURE;
            }
        } else if let Err(error) = crate::flush(OsStr::from_bytes(&path).as_ref()) {
            errno = u8::try_from(error.raw_os_error().unwrap_or(libc::EIO)).unwrap_or(u8::MAX);
        }
    }
    ExitCode::SUCCESS
}
