//! `cairn serve`: runs the commands of one other process, the *caller*, over kept connections. The Python package is
//! that caller.
//!
//! Standard input is a Unix socket, over which the caller passes one socket for each
//! [channel](cairn_client_terminal::channel). A channel carries one call at a time, and has a thread of its own, so a call
//! that blocks delays no other. The main thread ends the process when the caller has ended.
//!
//! - `calls`: the thread of a channel; `parser` and `connections`: its caches; `workers`: its time-out for files.
//! - `launch`: starts this process, the *helper*; `lifetime`: ends it early.
//! - `single`: takes its place behind ssh or another wrapper.

mod calls;
mod connections;
mod launch;
mod lifetime;
mod parser;
pub(crate) mod single;
mod workers;

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak, mpsc};
use std::{io, thread};

use cairn_client_protocol::api::Error;
use cairn_client_terminal::channel::{Channel, receive_with_descriptor};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::sockopt::socket_peercred;
use rustix::process::{PidfdFlags, Resource, Rlimit, getrlimit, pidfd_open, setrlimit, setsid, test_kill_process};

use crate::CLEANUP_TIMEOUT;
use crate::serve::lifetime::Lifetime;

/// Maximum number of channels, and therefore of concurrent calls.
const CHANNELS_MAX: usize = 1024;
/// Longest interval between checks that the caller exists.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };
/// Stack size of a channel's thread, in bytes. It is that of a main thread, on which commands otherwise run.
const STACK_BYTES: usize = 8 << 20;

/// Runs the helper, or with `detach` starts it. Returns the exit code.
pub(crate) fn run(detach: Option<u64>, globals: &Globals) -> u8 {
    let output = Output::new(globals.output);
    output.exit_code(detach.map_or_else(run_helper, |inode| launch::run(inode, globals, &output)))
}

/// Serves calls until the caller ends or closes its socket, and then cancels those that still run.
fn run_helper() -> Result<u8, Report> {
    // This fails only for the leader of a process group, which is outside the caller's group already.
    let _ = setsid();
    // Each channel needs several descriptors. If the limit stays low, a call reports that.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });

    let (running, all_ended) = mpsc::sync_channel(0);
    let mut server = Server { channels: Vec::new(), running };
    let served = server.serve();
    server.channels.iter().filter_map(Weak::upgrade).for_each(|channel| channel.close());
    drop(server);
    let _ = all_ended.recv_timeout(CLEANUP_TIMEOUT);
    served.map(|()| 0).map_err(Report::io("cannot receive calls on standard input"))
}

struct Server {
    channels: Vec<Weak<Channel>>,
    /// Each thread holds a clone until it ends.
    running: mpsc::SyncSender<()>,
}

impl Server {
    fn serve(&mut self) -> io::Result<()> {
        let control = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let caller = socket_peercred(&control)?.pid;
        let lifetime = Lifetime::start(caller);
        // Forked children of the caller may keep the socket open. Before Linux 5.3, the caller's end is then noticed
        // only once it is reaped.
        let process = pidfd_open(caller, PidfdFlags::empty()).ok();
        let watched = [Some(control.as_fd()), process.as_ref().map(AsFd::as_fd)].into_iter().flatten();
        let mut polled: Vec<_> = watched.map(|watched| PollFd::from_borrowed_fd(watched, PollFlags::IN)).collect();
        // The socket is also standard error. A log line must not block while the caller does not read.
        control.set_nonblocking(true)?;
        while test_kill_process(caller) != Err(Errno::SRCH) {
            if retry_on_intr(|| poll(&mut polled, Some(&CHECK_INTERVAL)))? > 0 {
                if polled.get(1).is_some_and(|process| !process.revents().is_empty()) {
                    break;
                }
                match receive_with_descriptor(&control, &mut [0])? {
                    (0, _) => break,
                    (_, Some(socket)) => self.start(Arc::new(Channel::new(socket.into())?), lifetime),
                    (_, None) => tracing::warn!("a call was dropped: too many files are open"),
                }
            } else if lifetime.left().is_some_and(|left| left.is_zero())
                && self.channels.iter().all(|channel| channel.strong_count() == 0)
            {
                break;
            }
        }
        Ok(())
    }

    /// Starts the thread of a channel, or refuses its first call.
    fn start(&mut self, channel: Arc<Channel>, lifetime: Lifetime) {
        self.channels.retain(|channel| channel.strong_count() > 0);
        if self.channels.len() >= CHANNELS_MAX {
            return refuse(&channel, &format!("this process has reached its limit of {CHANNELS_MAX} calls"));
        }
        self.channels.push(Arc::downgrade(&channel));
        let running = self.running.clone();
        let served = Arc::clone(&channel);
        let started = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            if let Err(error) = calls::serve(&served, lifetime) {
                refuse(&served, &error.to_string());
            }
            drop(running);
        });
        if let Err(error) = started {
            refuse(&channel, &error.to_string());
        }
    }
}

fn refuse(channel: &Arc<Channel>, cause: &str) {
    let error = Error::unavailable(format!("cannot start the call: {cause}"))
        .hint("make fewer concurrent calls, and close the watches that you no longer read");
    channel.end_call(Output::of_call(Arc::clone(channel), None).exit_code(Err(error.into())));
}
