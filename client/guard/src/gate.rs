//! The gate: a file that exists only while an application may start on this machine.
//!
//! A unit asserts that it exists, a container mounts it, and the Kubernetes driver checks it before and after it mounts a
//! volume for a pod. None of them can therefore start on a standby, whether at a boot, by a restart policy or by hand.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cairn_client_files::folder_of;
use cairn_client_protocol::lease::Moment;
use tempfile::NamedTempFile;

use crate::lock::Lock;

/// The gate at a path.
#[derive(Clone, Debug)]
pub struct Gate(pub PathBuf);

/// The file of one [`Gate::open`]. A guard that can be replaced keeps it, to show that it is alive.
#[derive(Clone, Debug)]
pub struct Opening(Arc<File>);

/// The guard that is in charge of a gate, compared with that of an [`Opening`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InCharge {
    /// The same guard.
    Same,
    /// A later guard.
    Other,
    /// The gate is closed.
    None,
}

impl Opening {
    /// Records when the fence is due. As the file's modification time, it changes atomically and needs no space.
    pub fn set_deadline(&self, deadline: Moment) -> io::Result<()> {
        self.0.set_modified(UNIX_EPOCH + deadline.since_boot())
    }
}

impl Gate {
    /// Opens the gate, and puts the calling guard in charge, in place of any other.
    pub fn open(&self, deadline: Moment) -> io::Result<Opening> {
        let (file, draft) = NamedTempFile::new_in(folder_of(&self.0))?.into_parts();
        file.lock()?;
        let opening = Opening(file.into());
        opening.set_deadline(deadline)?;
        draft.persist(&self.0)?;
        Ok(opening)
    }

    /// Closes the gate if it is open.
    pub fn close(&self) -> io::Result<()> {
        fs::remove_file(&self.0)
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Returns the last recorded deadline, even that of a dead guard.
    pub fn deadline(&self) -> Option<Moment> {
        let recorded = fs::metadata(&self.0).ok()?.modified().ok()?;
        recorded.duration_since(UNIX_EPOCH).ok().map(Moment::at)
    }

    /// Returns the current opening, if its guard still keeps it.
    pub fn opening(&self) -> Option<Opening> {
        File::open(&self.0).ok().filter(|_| Lock::is_held(&self.0)).map(|file| Opening(file.into()))
    }

    /// Returns whether the gate has been closed or opened again since an opening.
    pub fn in_charge(&self, opening: &Opening) -> InCharge {
        match (fs::metadata(&self.0), opening.0.metadata()) {
            (Ok(current), Ok(given)) if current.ino() == given.ino() => InCharge::Same,
            (Ok(_), Ok(_)) => InCharge::Other,
            _ => InCharge::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_is_in_charge_until_it_is_replaced_or_dies_or_the_gate_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let gate = Gate(dir.path().join("gate"));
        let first = gate.open(Moment::now()).unwrap();
        let second = gate.open(Moment::now()).unwrap();
        let seen = gate.opening().unwrap();
        assert_eq!([&first, &seen].map(|opening| gate.in_charge(opening)), [InCharge::Other, InCharge::Same]);
        second.0.unlock().unwrap();
        assert!(gate.opening().is_none());
        gate.close().unwrap();
        assert_eq!(gate.in_charge(&seen), InCharge::None);
    }

    #[test]
    fn deadline_of_the_guard_in_charge_outlives_it() {
        let dir = tempfile::tempdir().unwrap();
        let gate = Gate(dir.path().join("gate"));
        let at = |seconds| Moment::at(std::time::Duration::from_secs(seconds));
        let replaced = gate.open(at(1)).unwrap();
        assert_eq!(gate.deadline(), Some(at(1)));
        gate.open(at(2)).unwrap().set_deadline(at(3)).unwrap();
        replaced.set_deadline(at(4)).unwrap();
        assert_eq!(gate.deadline(), Some(at(3)));
    }
}
