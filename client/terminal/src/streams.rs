//! Standard error and standard output, behind the filter for escape codes.

use std::io::{self, IsTerminal, StderrLock, Write};

use cairn_client_views::Printable;

/// Locks standard error.
pub fn stderr() -> Printable<StderrLock<'static>> {
    Printable(io::stderr().lock())
}

/// Locks standard output for the bytes of a version or a backup. Only a terminal gets them filtered.
pub fn payload() -> Box<dyn Write> {
    let stdout = io::stdout().lock();
    if stdout.is_terminal() { Box::new(Printable(stdout)) } else { Box::new(stdout) }
}
