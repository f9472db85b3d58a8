//! Invariant H: each node's resource use, as reported by the kernel, is bounded.

use std::fs;

use cairn_sim::invariants::bounded::{self, Bound};
use cairn_tests::run::peak_kib;
use cairn_tests::site::Site;

/// Memory limit of a node in a soak, in KiB. The caches of the log and the catalogue take a large part of it.
const MEMORY_KIB_MAX: u64 = 512 << 10;
/// Maximum number of open files and sockets.
const DESCRIPTORS_MAX: u64 = 600;
/// Maximum number of threads. Idle threads for blocking work exit after a time-out.
const THREADS_MAX: u64 = 400;

/// Returns a violation for each limit that is exceeded.
pub(super) fn check(site: &Site, spooled_max: u64) -> Vec<String> {
    let mut bounds = Vec::new();
    for host in &site.hosts {
        let node = host.name.as_str();
        let Some(pid) = host.pid() else { continue };
        // A count that cannot be read is a violation.
        let count =
            |what: &str| fs::read_dir(format!("/proc/{pid}/{what}")).map_or(u64::MAX, |found| found.count() as u64);
        let spooled = fs::read_dir(host.dir.join("spool")).map_or(0, |spool| {
            spool.flatten().filter(|entry| entry.file_name() != cairn_store::disk::SPOOL_MARK).count() as u64
        });
        let mut bound = |what, found, most| bounds.push(Bound { node, what, found, most });
        bound("KiB of memory", peak_kib(pid.unsigned_abs()), MEMORY_KIB_MAX);
        bound("threads", count("task"), THREADS_MAX);
        bound("descriptors", count("fd"), DESCRIPTORS_MAX);
        bound("files in the spool", spooled, spooled_max);
    }
    bounded::violations(bounds)
}
