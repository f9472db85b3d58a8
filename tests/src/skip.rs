//! Reports tests that cannot run on this machine.

use std::io::Write as _;

/// Reports that a test was skipped. Writes to stderr directly, because the output of `eprintln!` is hidden for
/// passing tests.
pub fn skipped(why: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "SKIPPED: {why}");
}
