//! Reads the CPU time, peak memory, written bytes and children of processes from `/proc`.

use std::time::Duration;

use cairn_store::proc::{self, Process};

/// Returns the total CPU time of this process, its reaped children and `others`, or `None` if one of them has exited.
pub(super) fn used(others: &[u32]) -> Option<Duration> {
    Some(used_by(others)? + of(&Process::own())?)
}

/// Runs `work`, and returns its result with the CPU time that the processes `pids` used meanwhile. The time is `None`
/// if the processes are unknown or one of them has exited.
pub(super) async fn during<T>(pids: Option<Vec<u32>>, work: impl Future<Output = T>) -> (T, Option<Duration>) {
    let used = || pids.as_deref().and_then(used_by);
    let before = used();
    let result = work.await;
    (result, used().zip(before).map(|(after, before)| after.saturating_sub(before)))
}

fn used_by(pids: &[u32]) -> Option<Duration> {
    pids.iter().map(|pid| of(&Process::of(pid))).sum()
}

fn of(process: &Process) -> Option<Duration> {
    process.stat().map(|stat| stat.cpu + stat.children_cpu)
}

/// Returns whether a process has running or unreaped children, or `None` if the kernel does not
/// report it.
pub(super) fn has_children(pid: u32) -> Option<bool> {
    Process::lists_children().then(|| !Process::of(pid).children().is_empty())
}

/// Returns the peak resident memory of a process in bytes, or `None` if it has exited.
pub(super) fn peak_bytes(pid: u32) -> Option<u64> {
    proc::bytes_field(&Process::of(pid).read("status").ok()?, "VmHWM")
}

/// Returns the bytes that a process has written to disks, or `None` if it has exited or the kernel does not count them.
pub(super) fn written_bytes(pid: u32) -> Option<u64> {
    proc::field(&Process::of(pid).read("io").ok()?, "write_bytes")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_cpu_time_and_peak_memory_are_available() {
        assert!(used(&[]).is_some());
        assert_eq!(used(&[u32::MAX]), None);
        assert!(peak_bytes(std::process::id()).is_some_and(|peak| peak > 100_000));
    }

    #[test]
    fn has_children_is_true_until_they_exit() {
        use std::process::{Command, Stdio};
        let mut shell = Command::new("sh").args(["-c", "cat; exit 0"]).stdin(Stdio::piped()).spawn().unwrap();
        // Both loops also end if the kernel does not report children.
        while has_children(shell.id()) == Some(false) {
            std::thread::yield_now();
        }
        drop(shell.stdin.take());
        while has_children(shell.id()) == Some(true) {
            std::thread::yield_now();
        }
        assert!(shell.wait().unwrap().success());
    }
}
