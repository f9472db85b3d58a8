//! The fence of an application that is not the guard's descendant: containers, a unit, or the pods of a volume.
//!
//! A manager starts such processes behind a [`Gate`], in cgroups that the guard knows beforehand. The guard pauses and kills
//! them there without that manager, which may hang.

use std::collections::BTreeSet;
use std::io;

use crate::cgroup::Cgroup;
use crate::gate::Gate;

/// The gate and the cgroups of one application.
pub trait Enclosure {
    /// Whether other guards freeze the same cgroups, as those of a pod's other volumes do.
    const IS_SHARED: bool;

    /// Returns the gate.
    fn gate(&self) -> Gate;

    /// Returns the cgroups that contain all processes.
    fn cgroups(&self) -> io::Result<BTreeSet<Cgroup>>;

    /// Ends the run that the gate has admitted. The gate is closed by then.
    fn end_run(&self) -> io::Result<()>;

    /// Returns the cgroups that freeze the application, in the order in which all guards lock them.
    fn freezers(&self) -> io::Result<BTreeSet<Cgroup>> {
        self.cgroups()
    }

    /// Moves processes into the [freezers](Self::freezers). Returns whether all were there already.
    fn gather(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Kills the processes, and keeps them from starting again. A failed step skips no other.
    ///
    /// A start may have passed the gate just before, so the caller repeats [`Self::kill`] until that finds no process.
    fn fence(&self) -> io::Result<()> {
        // The kill comes first, because each further step may wait for a disk.
        self.kill().and(self.gate().close()).and(self.end_run())
    }

    /// Kills the processes. Returns whether there were any.
    fn kill(&self) -> io::Result<bool> {
        Ok(self.cgroups()?.iter().filter(|cgroup| cgroup.fence()).count() > 0)
    }
}
