//! The write errors that the agent's own syncs of the state receive in place of the command.

use std::future::pending;
use std::io;
use std::path::PathBuf;

use cairn_client_protocol::fault::FileFault;
use tokio::sync::watch;

use super::state::StatePath;
use super::volatile::VolatileMarker;

/// The errors with which a sync reports lost data. The last three mean a bad sector or a corrupt file system.
const WRITE_ERRORS: [i32; 7] =
    [libc::EIO, libc::ENOSPC, libc::EDQUOT, libc::EROFS, libc::ENODATA, libc::EUCLEAN, libc::EBADMSG];

/// The write error of the current ownership, if there was one. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Damage {
    path: PathBuf,
    marker: VolatileMarker,
    fault: watch::Sender<Option<FileFault>>,
}

impl Damage {
    pub(super) fn new(state: &StatePath) -> Self {
        Self { path: state.path().into(), marker: VolatileMarker::new(state), fault: watch::Sender::default() }
    }

    /// Describes a failed sync of the state, and records it if a write was lost. A sync also fails if the command renames
    /// a file meanwhile, which does no harm.
    pub(crate) fn report(&self, error: &io::Error) -> FileFault {
        let fault = FileFault::new("sync", &self.path, error);
        if error.raw_os_error().is_some_and(|number| WRITE_ERRORS.contains(&number)) {
            self.record(fault.clone());
        }
        fault
    }

    /// Records that a write was lost. Blocks.
    pub(crate) fn record(&self, fault: FileFault) {
        if self.fault.send_replace(Some(fault)).is_none()
            && let Err(fault) = self.marker.set(true)
        {
            tracing::warn!("{fault}: move {} away before an agent starts here again", self.path.display());
        }
    }

    /// Fails if a write was lost.
    pub(super) fn check(&self) -> Result<(), FileFault> {
        self.fault.borrow().clone().map_or(Ok(()), Err)
    }

    /// Waits until a write was lost. Cancel-safe.
    pub(super) async fn until_found(&self) -> FileFault {
        let found = self.fault.subscribe().wait_for(Option::is_some).await.ok().and_then(|fault| fault.clone());
        match found {
            Some(fault) => fault,
            None => pending().await,
        }
    }

    /// Forgets the error. The marker stays.
    pub(super) fn end_ownership(&self) {
        self.fault.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_error_damages_the_state() {
        let dir = tempfile::tempdir().unwrap();
        let damage = Damage::new(&StatePath::open(&dir.path().join("state")).unwrap());
        for (number, is_damaged) in [(libc::ENOENT, false), (libc::EMFILE, false), (libc::ENOSPC, true)] {
            damage.report(&io::Error::from_raw_os_error(number));
            assert_eq!((damage.check().is_err(), damage.marker.exists()), (is_damaged, is_damaged), "{number}");
        }
    }
}
