//! Reads the CPU time, peak memory, written bytes and children of processes from `/proc`.

use std::fs;
use std::time::Duration;

/// Unit of the times in `/proc/PID/stat` (`USER_HZ`), which is the same on all supported platforms.
const TICKS_PER_SECOND: f64 = 100.0;
/// Positions of fields 14 to 17, counted from the `)` that ends field 2. They hold the user and system time of the
/// process and of its reaped children.
const FIELDS_AFTER_NAME: std::ops::Range<usize> = 11..15;

/// Returns the total CPU time of this process, its reaped children and `others`, or `None` if one of them has exited.
pub(super) fn used(others: &[u32]) -> Option<Duration> {
    Some(used_by(others)? + of("self")?)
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
    pids.iter().map(|pid| of(&pid.to_string())).sum()
}

fn of(process: &str) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(FIELDS_AFTER_NAME)?.iter().map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Duration::from_secs_f64(ticks as f64 / TICKS_PER_SECOND))
}

/// Returns whether a single-threaded process has running or unreaped children, or `None` if the kernel does not
/// report it.
pub(super) fn has_children(pid: u32) -> Option<bool> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    Some(!children.trim().is_empty())
}

/// Returns the peak resident memory of a process in bytes, or `None` if it has exited.
pub(super) fn peak_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns the bytes that a process has written to disks, or `None` if it has exited or the kernel does not count them.
pub(super) fn written_bytes(pid: u32) -> Option<u64> {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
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
