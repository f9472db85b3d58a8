//! Cairn's directory on a host. It outlives the pod and the Helm release.
//!
//! ```text
//! node/          the data directory
//! volumes/       the volumes that this host serves
//! secret         a copy of the cluster's secret
//! proposal       the secret with which this host offers to create the cluster
//! removed-TIME/  the data directory of a removed member
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use tempfile::NamedTempFile;

pub(super) const SECRET: &str = "secret";
pub(super) const PROPOSAL: &str = "proposal";

/// The contents of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    Empty,
    Member,
    /// A node that was removed from the cluster, and can never start again.
    Removed,
}

pub(super) struct HostDir<'a>(&'a Path);

impl<'a> HostDir<'a> {
    pub(super) fn new(root: &'a Path) -> Self {
        Self(root)
    }

    pub(super) fn node(&self) -> PathBuf {
        self.0.join("node")
    }

    pub(super) fn volumes(&self) -> PathBuf {
        self.0.join("volumes")
    }

    /// Creates the directories, and gives the data directory to `user`.
    pub(super) fn prepare(&self, user: u32) -> io::Result<()> {
        for dir in [self.node(), self.volumes()] {
            fs::create_dir_all(&dir)?;
            fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        }
        chown(self.node(), Some(user), Some(user))?;
        self.sync()
    }

    pub(super) fn data(&self) -> io::Result<Data> {
        let has = |file| self.node().join(file).try_exists();
        Ok(match (has("node.toml")?, has("removed")?) {
            (false, _) => Data::Empty,
            (true, false) => Data::Member,
            (true, true) => Data::Removed,
        })
    }

    /// Renames the data directory, and returns its new path.
    pub(super) fn set_data_aside(&self) -> io::Result<PathBuf> {
        let aside = self.0.join(format!("removed-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()));
        fs::rename(self.node(), &aside)?;
        self.sync().map(|()| aside)
    }

    pub(super) fn read(&self, file: &str) -> io::Result<Option<String>> {
        match fs::read_to_string(self.0.join(file)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => text.map(Some),
        }
    }

    /// Durably replaces a file that only root can read. An unchanged file needs no free space.
    pub(super) fn write(&self, file: &str, text: &str) -> io::Result<()> {
        if self.read(file)?.as_deref() != Some(text) {
            let mut draft = NamedTempFile::new_in(self.0)?;
            draft.write_all(text.as_bytes())?;
            draft.as_file().sync_all()?;
            draft.persist(self.0.join(file))?;
        }
        self.sync()
    }

    /// Durably removes a file, if it exists.
    pub(super) fn remove(&self, file: &str) -> io::Result<()> {
        match fs::remove_file(self.0.join(file)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => self.sync(),
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(self.0)?.sync_all()
    }
}
