//! The mode, owner and extended attributes that a load gives to its output.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_client_files::atomic_file::AtomicFile;
use cairn_client_files::tree::{Attributes, Owner, Restorer};
use cairn_client_protocol::fault::FileFault;

/// The attributes of an output.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permissions {
    /// The user and group that the caller chose.
    pub(crate) owner: Owner,
    /// The saved attributes of a single file. Without them, the file gets this process's defaults.
    pub(crate) file: Option<Attributes>,
}

impl Permissions {
    /// Creates the part for a single file. Other users cannot open it before it has its saved mode.
    pub(super) fn create(&self, path: &Path) -> Result<AtomicFile, FileFault> {
        if self.file.is_some() { AtomicFile::private(path) } else { AtomicFile::create(path) }
    }

    /// Warns if more users can read a link to the node's copy than could read the saved file. The mode belongs to the
    /// node, and cannot be changed.
    pub(super) fn warn_if_wider(&self, link: &AtomicFile, path: &Path) {
        let (Some(saved), Ok(there)) = (&self.file, link.path().metadata()) else { return };
        let (mode, saved) = (there.mode() & 0o777, saved.mode & 0o777);
        if mode & !saved & 0o044 != 0 {
            let path = path.display();
            tracing::warn!(
                "{path} has mode {mode:o} like the node's copy, not {saved:o}; omit --link to keep it private"
            );
        }
    }

    /// Applies the attributes to the complete part of the file at `path`.
    pub(super) fn apply(&self, part: &AtomicFile, path: &Path) -> Result<(), FileFault> {
        let file = part.file()?;
        let failed = |error| FileFault::new("set the attributes of", path, &error);
        let attributes = match &self.file {
            Some(saved) => saved.clone(),
            None if !self.owner.is_chosen() => return Ok(()),
            None => Attributes { mode: file.metadata().map_err(failed)?.mode(), ..Attributes::private() },
        };
        let mut restorer = Restorer::new(self.owner);
        restorer.apply(file, path, &attributes).map_err(failed)?;
        restorer.warnings().for_each(|warning| tracing::warn!("{warning}"));
        Ok(())
    }
}
