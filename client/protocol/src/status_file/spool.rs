//! Creates, locks and reads the status files in a spool.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cairn_store::name::Name;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use uuid::Uuid;

use super::{AgentStatus, FILE_BYTES};

/// Maximum number of status files that [`read_all`] reads.
pub const AGENTS_MAX: usize = 1024;
/// Maximum number of directory entries that [`read_all`] scans. The spool also holds the files of applications.
const ENTRIES_MAX: usize = 100_000;
/// Number of attempts to read a file whose agent is writing to it.
const READ_TRIES: u32 = 3;

/// The status file of this process. It stays locked until it is dropped, which removes it.
#[derive(Debug)]
pub struct StatusFile {
    file: File,
    pub(super) path: PathBuf,
}

impl StatusFile {
    /// Creates a status file for an agent of `name` in `spool`, the spool of its node.
    ///
    /// # Errors
    /// The file cannot be created or locked. An agent can work without it.
    pub fn create(spool: &Path, name: &Name) -> io::Result<Self> {
        Self::with_status(spool, &AgentStatus::new(name.clone(), None))
    }

    /// Works like [`StatusFile::create`], with this as the first status.
    pub fn with_status(spool: &Path, first: &AgentStatus) -> io::Result<Self> {
        let id = Uuid::now_v7().simple();
        // The file is always locked and complete under its final name. The node removes an abandoned draft like the
        // file of a killed save.
        let draft = spool.join(format!("cairn-{id}.part"));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o644).open(&draft)?;
        let mut status = Self { file, path: draft };
        // The node must be able to read the file with any umask, also if this user is not in the spool's group.
        status.file.set_permissions(Permissions::from_mode(0o644))?;
        flock(&status.file, FlockOperation::NonBlockingLockExclusive)?;
        status.write(first)?;
        let path = spool.join(format!("{PREFIX}{id}{SUFFIX}"));
        fs::rename(&status.path, &path)?;
        status.path = path;
        Ok(status)
    }

    /// Returns whether the file is still in the spool.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Replaces the status. The file is not synced, since no agent survives a power cut.
    ///
    /// # Errors
    /// The status does not fit, or the disk failed.
    pub fn write(&mut self, status: &AgentStatus) -> io::Result<()> {
        self.file.write_all_at(&status.encode()?, 0)
    }
}

impl Drop for StatusFile {
    fn drop(&mut self) {
        // If this fails, the file is unlocked and the node removes it.
        let _ = fs::remove_file(&self.path);
    }
}

/// File name prefix of a status file.
const PREFIX: &str = "cairn-";
/// File name suffix of a status file.
const SUFFIX: &str = ".status";

/// Returns the status of every running agent, keyed by the random id of its file. Blocks only on disk access: links,
/// FIFOs and devices are not opened. Reads at most [`AGENTS_MAX`] files.
///
/// # Errors
/// The spool cannot be listed.
pub fn read_all(spool: &Path) -> io::Result<BTreeMap<Uuid, AgentStatus>> {
    let entries = fs::read_dir(spool)?.take(ENTRIES_MAX).flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let files = files.filter_map(|entry| Some((id_of(entry.file_name().to_str()?)?, entry.path())));
    Ok(files.take(AGENTS_MAX).filter_map(|(id, path)| Some((id, read(&path).ok()??))).collect())
}

/// Returns the id in the name of a status file, or `None` for any other name.
fn id_of(name: &str) -> Option<Uuid> {
    let text = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    Uuid::try_parse(text).ok().filter(|id| id.simple().to_string() == text)
}

/// Reads one file. Returns `None` if its agent is dead or the content is invalid.
fn read(path: &Path) -> io::Result<Option<AgentStatus>> {
    // The file may have been replaced since it was listed.
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY).bits()).unwrap_or(0);
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() != FILE_BYTES as u64 {
        return Ok(None);
    }
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => {}
        Ok(()) => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let mut bytes = vec![0; FILE_BYTES];
    for _ in 0..READ_TRIES {
        file.read_exact_at(&mut bytes, 0)?;
        if let Some(status) = AgentStatus::decode(&bytes) {
            return Ok(Some(status));
        }
    }
    Ok(None)
}
