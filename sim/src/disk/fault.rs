//! Selects the disk operation that fails.

use std::io;

/// The kernel's error number for a device error.
const EIO: i32 = 5;

/// How a disk operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The device reports an error and the operation has no effect. Later operations succeed.
    Eio,
    /// The power fails: this operation and all later ones, including reads, fail until the machine has crashed.
    PowerOff,
}

/// The planned failure of a disk, and the failure that has occurred.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Number of operations until the failure, and its kind.
    planned: Option<(u32, Failure)>,
    /// The extension of the files whose fsyncs count as operations. `None` if all operations count.
    extension: Option<&'static str>,
    struck: Option<Failure>,
    /// Whether the operation that failed was an fsync.
    unsynced: bool,
}

impl Faults {
    pub(super) fn plan(&mut self, operations: u32, how: Failure, extension: Option<&'static str>) {
        self.planned = Some((operations.max(1), how));
        self.extension = extension;
    }

    pub(super) fn struck(&self) -> Option<Failure> {
        self.struck
    }

    pub(super) fn unsynced(&self) -> bool {
        self.unsynced
    }

    /// Fails if the machine has no power. Called before every read.
    pub(super) fn check_power(&self) -> io::Result<()> {
        match self.struck {
            Some(Failure::PowerOff) => Err(io::Error::other("the machine has no power")),
            _ => Ok(()),
        }
    }

    /// Counts a write or sync, and fails if it is the one that was planned to fail.
    pub(super) fn step(&mut self, path: &str, syncs: bool) -> io::Result<()> {
        self.check_power()?;
        if self.extension.is_some_and(|extension| !syncs || !path.ends_with(extension)) {
            return Ok(());
        }
        let Some((left, how)) = &mut self.planned else { return Ok(()) };
        *left -= 1;
        if *left > 0 {
            return Ok(());
        }
        (self.struck, self.unsynced) = (Some(*how), syncs);
        self.planned = None;
        self.check_power()?;
        Err(io::Error::from_raw_os_error(EIO))
    }
}
