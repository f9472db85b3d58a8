//! The keys that a node leaves for the users of its own machine.
//!
//! The key files are in the node's data directory, where the file system decides who may read them. A client knows
//! only an address, so the node also keeps a link to them for each address of its cluster, in a runtime directory:
//!
//! ```text
//! /run/cairn/4026531840-127.0.0.1:7420-operator.key  →  /var/lib/cairn/operator.key
//! ```
//!
//! The number identifies the network namespace. A client that finds a link uses TLS, and never falls back to the plain
//! protocol. A node of an ordinary user has that user's runtime directory, which root and the spool's group search
//! with more care: see `foreign`.

pub mod foreign;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use cairn_store::proc::Process;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use rustix::process::geteuid;

use super::{Key, KeyError, open};

/// The variable that overrides the runtime directory, for nodes and clients alike.
pub const RUNTIME_VARIABLE: &str = "CAIRN_RUNTIME_DIR";
/// The key file for the node's user and root.
pub const OPERATOR_FILE: &str = "operator.key";
/// The key file for the node's group.
pub const APPLICATION_FILE: &str = "application.key";

/// The key files, in order of preference.
const FILES: [&str; 2] = [OPERATOR_FILE, APPLICATION_FILE];
/// The runtime directory of a system service. Only root can create it.
const SYSTEM_DIR: &str = "/run/cairn";
/// The file in a runtime directory that a node locks while it changes the links.
const LOCK_FILE: &str = "lock";
/// Mode of a runtime directory: anyone can follow a link, but only the owner can list or change them.
const DIR_MODE: u32 = 0o711;

/// Time after which a link that was not published again may be removed. A running node publishes every second.
const ABANDONED_AFTER: Duration = Duration::from_secs(300);
/// Maximum number of links whose keys a process remembers.
const REMEMBERED_MAX: usize = 4096;

/// A directory that holds links to key files.
#[derive(Clone, Debug)]
pub struct RuntimeDir {
    path: PathBuf,
    owner: u32,
    /// The network namespace of this process.
    network: u64,
}

impl RuntimeDir {
    /// Returns the runtime directories in which a node of this user publishes its keys, and creates them if necessary.
    /// An ordinary user has two: other users cannot enter `/run/user/UID`, and a service may have a private `/tmp`.
    ///
    /// # Errors
    /// Each candidate belongs to another user or cannot be created.
    pub fn own() -> io::Result<Vec<Self>> {
        let candidates = candidates();
        let mut usable = candidates.iter().filter_map(|(path, _)| {
            if DirBuilder::new().mode(DIR_MODE).create(path).is_ok() {
                // The umask may have removed permissions.
                fs::set_permissions(path, Permissions::from_mode(DIR_MODE)).ok()?;
            }
            let writable = rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok();
            Self::trusted(path, true).filter(|_| writable)
        });
        let first = usable.next().ok_or_else(|| {
            let paths: Vec<String> = candidates.iter().map(|(path, _)| path.display().to_string()).collect();
            io::Error::other(format!("none of {} is a directory that only this user can write to", paths.join(", ")))
        })?;
        Ok(if first.path == Path::new(SYSTEM_DIR) {
            vec![first]
        } else {
            [first].into_iter().chain(usable).collect()
        })
    }

    /// Returns the directory if no other user than its owner can have put links into it.
    fn trusted(path: &Path, must_be_own: bool) -> Option<Self> {
        let about = fs::symlink_metadata(path).ok()?;
        let is_safe = about.is_dir() && about.mode() & 0o022 == 0;
        let network = fs::metadata(Process::own().path("ns/net")).map_or(0, |namespace| namespace.ino());
        (is_safe && (!must_be_own || about.uid() == geteuid().as_raw())).then(|| Self {
            path: path.to_owned(),
            owner: about.uid(),
            network,
        })
    }

    /// Makes the key files in `data_dir` the keys for these addresses. `None` removes the links instead.
    ///
    /// # Errors
    /// A link cannot be changed.
    pub fn publish(&self, addresses: &[String], data_dir: Option<&Path>) -> io::Result<()> {
        let _lock = self.lock()?;
        for (address, file) in addresses.iter().flat_map(|address| FILES.map(|file| (address, file))) {
            let Some(link) = self.link(address, file) else { continue };
            let target = data_dir.map(|dir| dir.join(file));
            match target {
                None if link.is_symlink() => fs::remove_file(&link)?,
                None => {}
                Some(target) if fs::read_link(&link).is_ok_and(|found| found == target) => touch(&link)?,
                Some(target) => {
                    let draft = self.path.join("draft");
                    let _ = fs::remove_file(&draft);
                    symlink(target, &draft)?;
                    fs::rename(&draft, &link)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the links that are abandoned at `now` and whose key files do not exist. The file of a running node
    /// may be missing too: its disk may have failed, or it may be in another mount namespace.
    ///
    /// # Errors
    /// The directory cannot be read or changed.
    pub fn prune(&self, now: SystemTime) -> io::Result<()> {
        let _lock = self.lock()?;
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            let about = fs::symlink_metadata(&path)?;
            let is_abandoned = now.duration_since(about.modified()?).is_ok_and(|age| age >= ABANDONED_AFTER);
            if about.is_symlink() && is_abandoned && matches!(path.try_exists(), Ok(false)) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Keeps the other nodes of this user out of the directory until the file is dropped.
    fn lock(&self) -> io::Result<File> {
        // Any user who may read the directory could lock that, and block the node.
        let file = File::options().append(true).create(true).mode(0o600).open(self.path.join(LOCK_FILE))?;
        file.lock()?;
        Ok(file)
    }

    fn link(&self, address: &str, file: &str) -> Option<PathBuf> {
        (!address.contains('/')).then(|| self.path.join(format!("{}-{address}-{file}", self.network)))
    }

    /// Reads the best key for `address` that this user may read.
    ///
    /// A key that has been read once stays in use while its link exists. The data directory may have failed, and an
    /// agent then needs the other nodes most.
    fn read(&self, address: &str) -> Result<Option<(PathBuf, Key)>, KeyError> {
        self.read_with(address, open)
    }

    fn read_with(
        &self,
        address: &str,
        open: impl Fn(&Path) -> io::Result<(File, Metadata)>,
    ) -> Result<Option<(PathBuf, Key)>, KeyError> {
        static READ: Mutex<BTreeMap<PathBuf, Key>> = Mutex::new(BTreeMap::new());
        let links = FILES.into_iter().filter_map(|file| self.link(address, file));
        for link in links.filter(|link| link.is_symlink()) {
            let read = match open(&link) {
                // Another user may have re-created the path of a data directory that was deleted.
                Ok((_, about)) if about.uid() != self.owner => Ok(None),
                Ok((file, about)) => Key::read_open(&link, file, &about).map(Some),
                Err(error) if is_absent(&error) => Ok(None),
                Err(error) => Err(super::unreadable(&link, &error)),
            };
            let mut known = READ.lock().unwrap_or_else(PoisonError::into_inner);
            if let Ok(Some(key)) = &read {
                if known.len() >= REMEMBERED_MAX {
                    known.pop_first();
                }
                known.insert(link.clone(), key.clone());
            }
            match known.get(&link) {
                Some(key) => return Ok(Some((link, key.clone()))),
                None => drop(read?),
            }
        }
        Ok(None)
    }
}

/// Sets the modification time of the link itself.
fn touch(link: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    Ok(utimensat(CWD, link, &Timestamps { last_access: now, last_modification: now }, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::NotADirectory)
}

/// Returns the possible runtime directories, and whether each is trusted only if it belongs to this user.
fn candidates() -> Vec<(PathBuf, bool)> {
    if let Some(named) = named_dir() {
        return vec![(named, false)];
    }
    let own = user_dirs(geteuid().as_raw()).map(|path| (path, true));
    [(SYSTEM_DIR.into(), false)].into_iter().chain(own).collect()
}

fn named_dir() -> Option<PathBuf> {
    super::path_in(RUNTIME_VARIABLE)
}

/// Returns a user's runtime directories. They do not depend on variables, which differ between a login, `sudo` and `cron`.
fn user_dirs(user: u32) -> [PathBuf; 2] {
    [format!("/run/user/{user}/cairn"), format!("/tmp/cairn-{user}")].map(PathBuf::from)
}

/// Returns the addresses whose keys apply to a connection to `endpoint` that leads from `local` to `peer`. They include
/// all that `endpoint` has `resolved` to, or a stranger on an unused one, such as `[::1]`, would be trusted without a key.
pub fn aliases(endpoint: &str, resolved: &[SocketAddr], local: SocketAddr, peer: SocketAddr) -> Vec<String> {
    let others = resolved.iter().filter(|address| **address != peer).map(ToString::to_string);
    let mut addresses: Vec<_> = [endpoint.to_owned(), peer.to_string()].into_iter().chain(others).collect();
    if peer.ip().is_loopback() || peer.ip() == local.ip() {
        // The node is on this machine, and may listen on all its addresses.
        addresses.extend(["0.0.0.0", "[::]"].map(|any| format!("{any}:{}", peer.port())));
    }
    addresses
}

/// Returns the key for the first of these addresses that has one, and the path of its link. `None` if no node on this
/// machine has left one that this user may read.
///
/// # Errors
/// The key file is damaged.
pub fn find(addresses: &[String]) -> Result<Option<(PathBuf, Key)>, KeyError> {
    // This user's own nodes come first.
    for dir in candidates().iter().rev().filter_map(|(path, must_be_own)| RuntimeDir::trusted(path, *must_be_own)) {
        for address in addresses {
            if let Some(found) = dir.read(address)? {
                return Ok(Some(found));
            }
        }
    }
    Ok(foreign::find_confirmed(addresses))
}

#[cfg(test)]
mod tests {
    use cairn_store::access::PublicKey;

    use super::*;
    use crate::key::Secret;

    fn write_key(path: &Path, number: u8) -> Key {
        let key = Key { secret: Secret([number; 32]), cluster: PublicKey([9; 32]), endpoints: Vec::new() };
        fs::write(path, key.to_line()).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        key
    }

    fn runtime_dir(path: &Path, mode: u32) -> Option<RuntimeDir> {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        RuntimeDir::trusted(path, true)
    }

    #[test]
    fn link_leads_to_the_best_key_and_outlives_its_file() {
        let (run, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let dir = runtime_dir(run.path(), DIR_MODE).unwrap();
        let read = |address| dir.read(address).unwrap().map(|(_, key)| key);
        let application = write_key(&data.path().join(APPLICATION_FILE), 2);
        dir.publish(&["h1:7420".into(), "h2:7420".into()], Some(data.path())).unwrap();
        assert_eq!((read("h1:7420"), read("h3:7420")), (Some(application), None));
        let operator = write_key(&data.path().join(OPERATOR_FILE), 1);
        assert_eq!(read("h1:7420"), Some(operator.clone()));

        drop(data);
        assert_eq!((read("h1:7420"), read("h2:7420")), (Some(operator), None), "only a key that was read is kept");
        dir.prune(SystemTime::now() + ABANDONED_AFTER).unwrap();
        let left: Vec<_> = fs::read_dir(run.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!((read("h1:7420"), left), (None, vec![LOCK_FILE.into()]));
    }

    #[test]
    fn link_that_is_still_published_stays_although_its_file_is_missing() {
        let run = tempfile::tempdir().unwrap();
        let dir = runtime_dir(run.path(), DIR_MODE).unwrap();
        let publish = |address: &str| dir.publish(&[address.into()], Some(Path::new("/in/another/namespace")));
        let link = |address| dir.link(address, OPERATOR_FILE).unwrap();
        let past = Timespec { tv_sec: 1, tv_nsec: 0 };
        let past = Timestamps { last_access: past, last_modification: past };
        for address in ["running:1", "stopped:1"] {
            publish(address).unwrap();
            utimensat(CWD, link(address), &past, AtFlags::SYMLINK_NOFOLLOW).unwrap();
        }
        publish("running:1").unwrap();
        dir.prune(SystemTime::now()).unwrap();
        assert_eq!((link("running:1").is_symlink(), link("stopped:1").is_symlink()), (true, false));
    }

    #[test]
    fn key_of_the_node_applies_when_another_address_of_its_name_answers() {
        let [node, stranger, client] =
            ["127.0.0.1:7420", "[::1]:7420", "[::1]:50000"].map(|text| text.parse().unwrap());
        let found = aliases("localhost:7420", &[stranger, node], client, stranger);
        assert_eq!(found, ["localhost:7420", "[::1]:7420", "127.0.0.1:7420", "0.0.0.0:7420", "[::]:7420"]);
    }

    #[test]
    fn directory_that_others_can_write_to_is_not_trusted() {
        let run = tempfile::tempdir().unwrap();
        assert!(runtime_dir(run.path(), 0o1777).is_none());
        assert!(runtime_dir(run.path(), 0o770).is_none());
    }

    #[test]
    fn key_file_of_another_user_is_ignored() {
        let (run, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let dir = runtime_dir(run.path(), DIR_MODE).unwrap();
        write_key(&data.path().join(OPERATOR_FILE), 1);
        dir.publish(&["h1:7420".into()], Some(data.path())).unwrap();
        assert_eq!(RuntimeDir { owner: dir.owner + 1, ..dir }.read("h1:7420"), Ok(None));
    }
}
