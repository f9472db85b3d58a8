//! The keys of nodes that other users of this machine run, which root and a spool's group may read.
//!
//! Any user can publish a link for any address, so such a key is only a candidate. A client tries the candidates where
//! it would otherwise connect without a key. Once a node of a candidate's cluster has accepted that key, the
//! client uses that directory like its own, but only for keys of the same cluster.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use cairn_store::access::PublicKey;
use cairn_store::proc::descriptor_path;
use rustix::fs::{Mode, OFlags};

use super::{RuntimeDir, named_dir, user_dirs};
use crate::key::{Key, open};

/// Maximum number of candidates for one connection.
const CANDIDATES_MAX: usize = 8;
/// Maximum number of entries of `/tmp` and of `/run/user` that are searched.
const ENTRIES_MAX: usize = 1 << 16;

/// The directory and the cluster of the last candidate that a node has confirmed.
static CONFIRMED: Mutex<Option<(RuntimeDir, PublicKey)>> = Mutex::new(None);

/// A key that another user has published.
pub struct Candidate {
    /// The link through which the key was found.
    pub link: PathBuf,
    /// The key, which is not confirmed yet.
    pub key: Key,
    dir: RuntimeDir,
}

impl Candidate {
    /// Returns the key for the first of these addresses that has a usable one.
    fn read(dir: RuntimeDir, addresses: &[String]) -> Option<Self> {
        let read = |address: &String| dir.read_with(address, |link| open_regular(link, dir.owner)).ok()?;
        let (link, key) = addresses.iter().find_map(read)?;
        Some(Self { link, key, dir })
    }

    /// Records that a node has accepted this key.
    pub fn confirm(self) {
        *CONFIRMED.lock().unwrap_or_else(PoisonError::into_inner) = Some((self.dir, self.key.cluster));
    }
}

/// Returns the candidates for these addresses, by ascending user id.
pub fn candidates(addresses: &[String]) -> Vec<Candidate> {
    if named_dir().is_some() {
        return Vec::new();
    }
    let users: BTreeSet<u32> = users_in("/run/user", "").chain(users_in("/tmp", "cairn-")).collect();
    let of_user = |user| {
        let dirs = user_dirs(user).into_iter().filter_map(|path| RuntimeDir::trusted(&path, false));
        dirs.filter(|dir| dir.owner == user).find_map(|dir| Candidate::read(dir, addresses))
    };
    users.into_iter().filter_map(of_user).take(CANDIDATES_MAX).collect()
}

/// Returns the key of the confirmed cluster for these addresses, and the path of its link.
pub(super) fn find_confirmed(addresses: &[String]) -> Option<(PathBuf, Key)> {
    let (dir, cluster) = CONFIRMED.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    let Candidate { link, key, .. } = Candidate::read(dir, addresses)?;
    (key.cluster == cluster).then_some((link, key))
}

/// Returns the user ids that follow `prefix` in the names of a directory's entries.
fn users_in(dir: &str, prefix: &str) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(dir).into_iter().flatten().take(ENTRIES_MAX).flatten();
    entries.filter_map(move |entry| entry.file_name().to_str()?.strip_prefix(prefix)?.parse().ok())
}

/// Opens a link only if it leads to a regular file of `owner`. Merely opening a device can have an effect.
fn open_regular(link: &Path, owner: u32) -> io::Result<(File, Metadata)> {
    let handle = File::from(rustix::fs::open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
    let about = handle.metadata()?;
    if !about.is_file() || about.uid() != owner {
        return Err(ErrorKind::NotFound.into());
    }
    open(&descriptor_path(&handle))
}
