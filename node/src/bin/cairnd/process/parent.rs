//! Ties the lifetime of this process to its parent.

use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

use crate::failure::Failure;

/// Has the kernel kill this process when its parent, `expected`, exits for any reason.
pub(crate) fn die_with(expected: u32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|e| Failure::new(format!("cannot set the parent-death signal: {e}")))?;
    // The parent may have exited before the signal was set.
    let parent = getppid().map(|pid| Pid::as_raw_nonzero(pid).get());
    if parent.and_then(|pid| u32::try_from(pid).ok()) == Some(expected) {
        return Ok(());
    }
    Err(Failure::new(format!("the parent process {expected} has exited")))
}
