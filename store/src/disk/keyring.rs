//! The file with a node's secret keys.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::layout::{Disk, at};

/// Maximum size of the file, in bytes.
const KEYRING_BYTES_MAX: u64 = 4096;

impl Disk {
    /// Returns the contents of the keyring, or `None` if the node has none.
    pub fn read_keyring(&self) -> io::Result<Option<Vec<u8>>> {
        match self.files.read(&self.keyring(), KEYRING_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(&self.keyring())),
        }
    }

    /// Replaces the keyring atomically and durably. Only this user can read it, from its first byte on.
    pub fn write_keyring(&self, bytes: &[u8]) -> io::Result<()> {
        let (path, draft) = (self.keyring(), self.keyring().with_extension("tmp"));
        self.remove(&draft)?;
        let mut file = self.files.secret_draft(&draft).map_err(at(&draft))?;
        file.append(bytes).and_then(|()| file.sync()).map_err(at(&draft))?;
        self.files.rename(&draft, &path).map_err(at(&path))?;
        self.sync_folder(self.dir())
    }

    /// Returns the path of the keyring.
    pub fn keyring(&self) -> PathBuf {
        self.dir().join("keyring")
    }
}
