//! Reports tests that cannot run on this machine.

use std::io::Write as _;

/// Reports that a test was skipped. Writes to stderr directly, because the output of `eprintln!` is hidden for
/// passing tests.
pub fn skipped(why: impl std::fmt::Display) {
    let line = format!("SKIPPED: {}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    let _ = std::io::stderr().write_all(line.as_bytes());
}
