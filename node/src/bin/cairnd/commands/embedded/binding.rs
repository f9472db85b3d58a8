//! Binds a node's directory to one store. A mistyped URL would otherwise begin a second history in silence.
//!
//! The binding is final once the directory has had a version, has taken a history, or has stood by for one. Until then, all its starts were
//! refused, and another URL resets it.

use std::fs::{self, DirBuilder, DirEntry};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use cairn_client_protocol::key::local::{APPLICATION_FILE, OPERATOR_FILE};
use cairn_node::fsck::newest_state;
use cairn_store::disk::Disk;
use cairn_store::segment::Version;

use crate::data_dir::{Folder, durable, identity};
use crate::failure::{Failure, USAGE};

/// The file that names the store, without its options. It is empty during a reset.
const URL_FILE: &str = "url";
/// The file that also has the options and the endpoint. 0.4.0 writes none.
const ADDRESS_FILE: &str = "url-options";
/// The files and the directories that make up the node. A reset leaves all else, which may be the user's.
const NODE_FILES: [&str; 8] = [
    "node.toml",
    "keyring",
    "log-begun",
    "role",
    "history-restarts",
    "history-standby",
    OPERATOR_FILE,
    APPLICATION_FILE,
];
const NODE_FOLDERS: [&str; 3] = ["log", "snapshots", "catalogue"];

/// A node's directory, and the store that this start names.
pub(super) struct Binding<'a> {
    dir: &'a Path,
    place: &'a str,
    /// The content of [`URL_FILE`].
    known: Option<String>,
}

impl<'a> Binding<'a> {
    pub(super) fn read(dir: &'a Path, url: &'a str) -> Result<Self, Failure> {
        let place = url.split('?').next().unwrap_or(url).trim_end_matches('/');
        Ok(Self { dir, place, known: durable::read(&dir.join(URL_FILE))? })
    }

    /// Returns whether an earlier start has named the same store.
    pub(super) fn is_same(&self) -> bool {
        self.known.as_deref() == Some(self.place)
    }

    /// Returns whether the directory has the files of any version. An unreadable directory may have some.
    pub(super) fn has_copies(&self) -> bool {
        let is_used = |shard: DirEntry| shard.path().read_dir().map_or(true, |mut files| files.next().is_some());
        match self.dir.join("segments").read_dir() {
            Ok(mut entries) => entries.any(|entry| entry.map_or(true, is_used)),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Creates the directory for the store at `address`, or checks that it serves that store. A start that `must_exist`
    /// cannot begin a history, so only versions bind it.
    pub(super) fn bind(&self, address: &str, must_exist: bool) -> Result<(), Failure> {
        let Self { dir, place, .. } = *self;
        let shown = dir.display();
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.map_err(Failure::io(format!("cannot create {shown}")))?;
        let known_address = durable::read(&dir.join(ADDRESS_FILE))?;
        let is_foreign =
            |entry: DirEntry| entry.path().file_stem().is_none_or(|stem| stem != URL_FILE && stem != "lost+found");
        match &self.known {
            None if dir.read_dir()?.flatten().any(is_foreign) => {
                let failure = Failure::new(format!("{shown} has other files")).exit(USAGE);
                return Err(failure.hint("give --node-dir an empty directory"));
            }
            None => {}
            Some(_) if self.is_same() && known_address.as_deref() == Some(address) => return Ok(()),
            // Without that file, the directory may be that of a standby of 0.4.0, which has left no mark.
            Some(known)
                if (known_address.is_some() || must_exist || self.is_same() || known.is_empty())
                    && self.reset_if_unused(must_exist && !self.is_same())? => {}
            Some(_) if self.is_same() => return Ok(()),
            Some(known) => {
                let failure = Failure::new(format!("this state is saved to {known}, not to {place}")).exit(USAGE);
                return Err(failure.hint(format!("correct the URL, or remove {shown} to change it")));
            }
        }
        durable::write(&dir.join(URL_FILE), place)?;
        Ok(durable::write(&dir.join(ADDRESS_FILE), address)?)
    }

    /// Removes the node, which may know the mark of another store. Returns `false` if the binding is final.
    fn reset_if_unused(&self, ignores_takes: bool) -> Result<bool, Failure> {
        let dir = self.dir;
        if self.has_copies() {
            return Ok(false);
        }
        // Without an identity, an earlier start or reset was interrupted.
        let stopped = identity(dir)?.map(|_| Folder::stopped(dir)).transpose()?;
        let is_resumed = self.known.as_deref() == Some("");
        if stopped.is_some() && !is_resumed && self.is_used(ignores_takes) {
            return Ok(false);
        }
        durable::write(&dir.join(URL_FILE), "")?;
        for file in NODE_FILES {
            durable::remove(&dir.join(file))?;
        }
        for folder in NODE_FOLDERS {
            remove_folder(&dir.join(folder)).map_err(Failure::io(format!("cannot reset {}", dir.display())))?;
        }
        // With other options, the same store may still be recovering from the outage.
        if !self.is_same() && !is_resumed {
            Disk::unchecked(dir).remove_outage_mark()?;
        }
        Ok(true)
    }

    /// Returns whether the stopped node has had a version, or has taken or awaited a history. A damaged node may have.
    fn is_used(&self, ignores_takes: bool) -> bool {
        if !ignores_takes && Disk::unchecked(self.dir).has_standby_mark().unwrap_or(true) {
            return true;
        }
        let mut is_damaged = false;
        match newest_state(self.dir, &mut |finding| is_damaged |= finding.bad) {
            Ok(Some((state, _))) if !is_damaged => {
                state.segments.values().any(|segment| segment.head != Version::NONE)
                    || !(ignores_takes || state.cursors.is_empty())
            }
            Ok(None) => is_damaged,
            _ => true,
        }
    }
}

fn remove_folder(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
