//! Recognises a directory that an agent with `--sync` serves, from the agent's hidden files beside it.

use std::fs::File;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::disk::{FsType, read_text};
use cairn_store::name::Name;

use super::blocking::blocking;
use super::sibling;

/// The end of the name of the agent's mark.
pub const MARK_SUFFIX: &str = ".cairn";
/// The end of the name of the marker that exists while a command runs with `--sync`.
pub const VOLATILE_SUFFIX: &str = ".cairn-volatile";

/// The root of such an agent's mount.
pub struct SyncedState {
    path: PathBuf,
    root: File,
}

impl SyncedState {
    /// Returns `None` unless `path` is the mounted state of `name`.
    pub async fn find(path: PathBuf, name: Name) -> Result<Option<Self>, Fault> {
        blocking(move || Self::open(&path, &name)).await
    }

    fn open(path: &Path, name: &Name) -> Option<Self> {
        let path = path.canonicalize().ok().filter(|path| sibling(path, ".", VOLATILE_SUFFIX).exists())?;
        let mark: serde_json::Value =
            serde_json::from_str(&read_text(&sibling(&path, ".", MARK_SUFFIX)).ok()?).ok()?;
        let root = File::open(&path).ok()?;
        (mark.get("name")? == name.as_str() && FsType::of(&root).ok()? == FsType::Fuse).then_some(Self { path, root })
    }

    /// Waits until a version has all earlier changes to the directory.
    pub async fn commit(self) -> Result<(), Fault> {
        Ok(blocking(move || self.root.sync_all().map_err(|error| FileFault::new("sync", &self.path, &error)))
            .await??)
    }
}
