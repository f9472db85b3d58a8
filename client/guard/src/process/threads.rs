//! Finds out whether the threads of a process can run, and stops each of them.

use cairn_store::proc::{self, Process};
use rustix::process::Pid;

/// The state of all threads of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ThreadsState {
    Runnable,
    Stopped,
    /// The process is stopped, and a debugger has taken hold of at least one thread.
    Traced,
    /// The process has exited, or /proc hides it.
    Unseen,
}

pub(super) fn state(pid: Pid) -> ThreadsState {
    combine(Process::of(pid.as_raw_nonzero()).threads().filter_map(|thread| Some(thread.stat()?.state)))
}

/// Combines the state letters of a process's threads.
fn combine(threads: impl Iterator<Item = u8>) -> ThreadsState {
    let mut all = ThreadsState::Unseen;
    for letter in threads {
        match letter {
            b'Z' | b'X' => {}
            b't' => all = ThreadsState::Traced,
            b'T' if all == ThreadsState::Unseen => all = ThreadsState::Stopped,
            b'T' => {}
            _ => return ThreadsState::Runnable,
        }
    }
    all
}

/// Sends SIGSTOP to each thread that could run. Returns whether there was none.
///
/// A signal to the process goes to one thread. If that waits in an fsync, the others continue.
pub(super) fn stop_each(pid: Pid) -> bool {
    let mut is_complete = true;
    for thread in Process::of(pid.as_raw_nonzero()).threads() {
        let status = thread.read("status").unwrap_or_default();
        // A running thread may still see its child stop, before it takes the signal.
        let is_at_rest = is_stopped(&thread) || has_pending_stop(&status) && letter(&thread) == Some(b'D');
        if let (false, Some(Ok(id))) = (is_at_rest, proc::field(&status, "Pid").map(str::parse)) {
            is_complete = false;
            stop_thread(pid, id);
        }
    }
    is_complete
}

/// Returns whether a SIGCONT has undone [`stop_each`].
pub(super) fn has_resumed(pid: Pid) -> bool {
    Process::of(pid.as_raw_nonzero())
        .threads()
        .any(|thread| !has_pending_stop(&thread.read("status").unwrap_or_default()) && !is_stopped(&thread))
}

fn letter(thread: &Process) -> Option<u8> {
    Some(thread.stat()?.state)
}

fn is_stopped(thread: &Process) -> bool {
    thread.stat().is_none_or(|stat| stat.is_exiting || combine([stat.state].into_iter()) != ThreadsState::Runnable)
}

fn has_pending_stop(status: &str) -> bool {
    let pending = proc::field(status, "SigPnd").and_then(|mask| u128::from_str_radix(mask, 16).ok());
    pending.is_some_and(|mask| mask & (1 << (libc::SIGSTOP - 1)) != 0)
}

#[expect(unsafe_code, reason = "no safe crate offers tgkill")]
fn stop_thread(process: Pid, thread: i32) {
    let [process, thread, signal] = [process.as_raw_nonzero().get(), thread, libc::SIGSTOP].map(libc::c_long::from);
    // SAFETY: the call takes three numbers, no pointer.
    unsafe { libc::syscall(libc::SYS_tgkill, process, thread, signal) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_stopped_only_when_all_its_threads_have() {
        let states = ["TT", "ZT", "TD", "ST", "Tt", "Z", ""].map(|letters| combine(letters.bytes()));
        use ThreadsState::{Runnable, Stopped, Traced, Unseen};
        assert_eq!(states, [Stopped, Stopped, Runnable, Runnable, Traced, Unseen, Unseen]);
    }
}
