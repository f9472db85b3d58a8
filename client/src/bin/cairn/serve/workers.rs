//! The *workers*: the threads on which a call reads and writes files. The call fails if one of them hangs.
//!
//! A hung file system can block any system call, and many steps report no progress, such as the walk of a directory.
//! The workers are therefore observed from outside, through /proc. They are found by their name, which the threads that
//! they start inherit.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_terminal::report::Report;
use cairn_store::proc::Process;
use libc::c_long;
use rustix::thread::gettid;
use tokio::runtime::{Builder, Runtime};

use crate::args::{Args, Command};

/// Time that a system call may take, however short the call's time-out is.
const LIMIT_MIN: Duration = Duration::from_secs(5);
/// Number of samples during that limit.
const SAMPLES_PER_LIMIT: u32 = 10;
/// The system calls that wait for a timer, another thread or the network, which has time-outs of its own.
const WAITS: &[c_long] = &[
    libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep,
    libc::SYS_futex,
    libc::SYS_ppoll,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_poll,
];
/// The system calls that may write or free a whole file, or more.
const FLUSHES: &[c_long] = &[
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_syncfs,
    libc::SYS_close,
    libc::SYS_fallocate,
    libc::SYS_ioctl,
    libc::SYS_copy_file_range,
    libc::SYS_ftruncate,
    libc::SYS_unlinkat,
    libc::SYS_renameat2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
];
/// Multiple of the limit that those may take.
const FLUSH_LIMIT_FACTOR: u32 = 20;

/// The workers of one runtime.
pub(super) struct Workers {
    name: String,
}

impl Workers {
    /// Starts a runtime for the calls of this thread.
    pub(super) fn start() -> io::Result<(Runtime, Self)> {
        let name = format!("call-{}", gettid().as_raw_nonzero());
        Ok((Builder::new_current_thread().thread_name(name.clone()).enable_all().build()?, Self { name }))
    }

    /// Returns the time that a system call may take. `None` if the command uses no files.
    pub(super) fn limit_for(args: &Args) -> Option<Duration> {
        matches!(args.command, Command::Save(_) | Command::Load(_)).then(|| args.globals.timeout().max(LIMIT_MIN))
    }

    /// Waits until a worker has stayed in one system call for too long.
    pub(super) async fn until_hung(&self, limit: Option<Duration>) -> Report {
        let Some(limit) = limit else { return std::future::pending().await };
        // The time is counted in samples, so that a suspension of the whole job does not count.
        let mut repetitions: BTreeMap<Blocked, u32> = BTreeMap::new();
        loop {
            tokio::time::sleep(limit / SAMPLES_PER_LIMIT).await;
            let earlier = std::mem::take(&mut repetitions);
            for blocked in self.blocked() {
                let count = earlier.get(&blocked).map_or(0, |count| count + 1);
                let factor = if FLUSHES.contains(&blocked.number) { FLUSH_LIMIT_FACTOR } else { 1 };
                if count >= SAMPLES_PER_LIMIT * factor {
                    return hung(limit * factor);
                }
                repetitions.insert(blocked, count);
            }
        }
    }

    fn blocked(&self) -> impl Iterator<Item = Blocked> {
        Process::own()
            .threads()
            .filter(|thread| thread.name().is_some_and(|name| name == self.name))
            .filter_map(Blocked::read)
    }
}

/// A sample of a thread that is in a system call. Two samples are equal if it has done nothing between them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Blocked {
    thread: Process,
    number: c_long,
    arguments: String,
    /// The counters of its reads and writes, if the kernel has them.
    transfers: Option<String>,
    cpu: Duration,
}

impl Blocked {
    fn read(thread: Process) -> Option<Self> {
        let call = thread.read("syscall").ok()?;
        let (number, arguments) = call.split_once(' ')?;
        let number = number.parse::<c_long>().ok().filter(|number| !WAITS.contains(number))?;
        let cpu = thread.stat()?.cpu;
        Some(Self { number, arguments: arguments.into(), transfers: thread.read("io").ok(), cpu, thread })
    }
}

fn hung(time: Duration) -> Report {
    Error::unavailable(format!("a local file system has not replied for {}", humantime::format_duration(time)))
        .hint("look for a hung mount or disk under the path, the spool or TMPDIR, or increase --timeout")
        .unknown()
        .into()
}
