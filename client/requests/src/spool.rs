//! The spool: the directory through which applications on the same machine hand files to their node.
//!
//! A spool is recognised by its marker file, which holds the incarnation that the node reports. Each spooled file has
//! a unique name and is removed when its handle is dropped. A file that is moved is hard-linked into the spool and
//! keeps its original name until it is saved. If the save fails and a node may have kept the file, a copy replaces
//! the original.

mod home;
mod place;

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::abandonable::run_within;
use cairn_client_files::source::{Report, SourceFile};
use cairn_client_protocol::api::{Code, Error, Hello, Outcome};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::disk::{SPOOL_MARK, Ticket};
use cairn_store::id::Incarnation;
use cairn_store::segment::Kind;
use rustix::fs::OFlags;
use uuid::Uuid;

use crate::connection::Client;
use crate::connection::retry::{Attempt, AttemptEnd, Retry};
use home::Home;
pub(crate) use place::is_local_endpoint;

/// Maximum number of bytes read from the marker file.
const MARK_BYTES_MAX: u64 = 256;
/// Longest wait for the removal of a file. An agent must outlast a spool that hangs.
const REMOVAL_MAX: Duration = Duration::from_secs(1);

/// The spool of a node on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spool {
    dir: PathBuf,
    incarnation: Incarnation,
}

impl Spool {
    /// Returns the spool at `dir` if it exists on this machine and belongs to this incarnation.
    pub fn recognise(dir: &Path, incarnation: Incarnation) -> io::Result<Option<Self>> {
        // Applications can write here, so opening must not block even if the marker was replaced.
        let flags = i32::try_from((OFlags::NONBLOCK | OFlags::NOFOLLOW).bits()).unwrap_or(0);
        let mark = match OpenOptions::new().read(true).custom_flags(flags).open(dir.join(SPOOL_MARK)) {
            Ok(file) => io::read_to_string(io::Read::take(file, MARK_BYTES_MAX))?,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let same = mark.trim().parse() == Ok(incarnation);
        Ok(same.then(|| Self { dir: dir.into(), incarnation }))
    }

    /// Works like [`Spool::recognise`] for the node at `endpoint`, but ignores an imitation by another local user.
    pub fn of_node(dir: &Path, incarnation: Incarnation, endpoint: &str) -> io::Result<Option<Self>> {
        Ok(Self::recognise(dir, incarnation)?.filter(|_| place::is_genuine(dir, endpoint)))
    }

    /// Returns the spool of the node that has sent `hello` from `endpoint`, if it is on this machine.
    pub(crate) fn of(hello: &Hello, endpoint: &str) -> Result<Option<Self>, Fault> {
        Self::of_node(&hello.spool, hello.incarnation, endpoint).map_err(|error| {
            let hint = format!("give this user access to the spool of {}", hello.node);
            refused(&error, FileFault::new("recognise the spool", &hello.spool, &error).hint(hint))
        })
    }

    /// Returns the spool's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the incarnation of the node that the spool belongs to.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns whether the directory is still the spool of that incarnation.
    #[doc(hidden)]
    pub fn is_intact(&self) -> bool {
        Self::recognise(&self.dir, self.incarnation).is_ok_and(|spool| spool.is_some())
    }

    /// Returns a stand-in at `dir`. No node reads it, so its files can only be uploaded.
    #[doc(hidden)]
    #[must_use]
    pub fn stand_in(&self, dir: PathBuf) -> Self {
        Self { dir, incarnation: self.incarnation }
    }

    /// Creates a file in the spool for the application to write its content to.
    pub fn writer(&self) -> Result<SpoolFile, Fault> {
        let ticket = Ticket(Uuid::now_v7());
        let path = self.dir.join(ticket.file());
        // NFS grants a shared lock only on a file that is open for reading.
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o660)
            .open(&path)
            .map_err(|error| refused(&error, self.denied(&error, FileFault::new("create", &path, &error))))?;
        let used = in_use(file.try_clone());
        let spooled = self.spooled(ticket, None, used);
        share(&file, &self.dir).map_err(|error| FileFault::new("set the permissions of", &spooled.path, &error))?;
        Ok(SpoolFile { file, spooled })
    }

    /// Copies a file into the spool. Fails if it changes meanwhile.
    #[doc(hidden)]
    pub fn copy(&self, source: &SourceFile, report: &mut Report<'_>) -> Result<Spooled, Fault> {
        let writer = self.writer()?;
        source.copy_to(&writer.file, writer.spooled.path(), report)?;
        Ok(writer.commit())
    }

    /// Hard-links a file into the spool. Returns `None` if it cannot be linked or has other hard links. The original
    /// name remains until the save ends.
    pub(crate) fn take(&self, source: &SourceFile) -> Result<Option<Spooled>, Fault> {
        let fault = |error: &io::Error| self.denied(error, FileFault::new("move", source.path(), error));
        source.check_movable()?;
        let changed = || {
            let message = format!("{} changed while it was moved", source.path().display());
            FileFault::other(message).hint("save it while nothing is writing to it")
        };
        if !source.is_at(source.path()) {
            return Err(changed().into());
        }
        let home = Home::of(source).map_err(|error| fault(&error))?;
        if home.has_other_names() {
            // The node's copy could be modified through the other hard links.
            return Ok(None);
        }
        if !home.may_be_removed() {
            // The original name could not be removed later, and writes to it would change the node's copy.
            return Ok(None);
        }
        let ticket = Ticket(Uuid::now_v7());
        let path = self.dir.join(ticket.file());
        // Link instead of renaming, so that nothing is lost if the process is killed.
        match fs::hard_link(home.path(), &path) {
            Ok(()) => {}
            // Another file system, another user's file, no support for hard links, or too many links.
            Err(error) if cannot_link(&error) => return Ok(None),
            Err(error) => return Err(fault(&error).into()),
        }
        let (used, home) = (in_use(source.file().try_clone()), Some(Box::new(home)));
        let spooled = self.spooled(ticket, home, used);
        // On an error, dropping `spooled` restores the file.
        let is_group_readable = source.file().metadata().is_ok_and(|about| about.mode() & 0o040 != 0);
        if !is_group_readable && !give_to_group(source.file(), &self.dir).map_err(|error| fault(&error))? {
            // Sharing the file would open its original name to a group that is not the spool's.
            return Ok(None);
        }
        share(source.file(), &self.dir).map_err(|error| fault(&error))?;
        if !source.is_at(&spooled.path) {
            return Err(changed().into());
        }
        Ok(Some(spooled))
    }

    fn spooled(&self, ticket: Ticket, home: Option<Box<Home>>, used: Option<File>) -> Spooled {
        let name = ticket.file();
        let (incarnation, path) = (self.incarnation, self.dir.join(&name));
        Spooled {
            kind: Kind::File,
            incarnation,
            path,
            name,
            ticket,
            home,
            handed_over: false,
            is_private: false,
            used,
        }
    }

    fn denied(&self, error: &io::Error, fault: FileFault) -> FileFault {
        if error.kind() == io::ErrorKind::PermissionDenied {
            return fault.hint(format!("give this user write access to the spool {}", self.dir.display()));
        }
        fault
    }
}

impl Client {
    /// Returns the spool of the node that replies. An application can write its content directly into the spool, and
    /// that file becomes the owner's copy.
    ///
    /// ```no_run
    /// # async fn example(client: cairn_client_requests::connection::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::io::Write;
    /// use cairn_client_requests::save::{SaveOptions, Source};
    ///
    /// let mut file = client.spool().await?.writer()?;
    /// file.write_all(b"the state")?;
    /// let source = Source::Spooled(file.commit());
    /// let saved = client.save_version(SaveOptions::new("jobs/one".parse()?, source)).await?.saved;
    /// println!("version {} of epoch {}", saved.version, saved.epoch);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// No node replied, the node is on another machine, or this user has no access to the spool.
    pub async fn spool(&self) -> Result<Spool, Fault> {
        Retry::new(self.timeout(), false).run(&mut SpoolSearch(self)).await
    }
}

/// The search for the spool of the node that replies.
struct SpoolSearch<'a>(&'a Client);

impl Attempt for SpoolSearch<'_> {
    type Done = Spool;
    type Error = AttemptEnd;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<Spool, AttemptEnd> {
        let session = self.0.session_for(retry).await?;
        let hello = self.0.greet(&session, retry).await?;
        Ok(Spool::of(&hello, &session.endpoint)?.ok_or_else(|| elsewhere(&hello))?)
    }
}

/// Reports a permission error on the spool as a denial by the node, not as a fault of the user's file.
fn refused(error: &io::Error, fault: FileFault) -> Fault {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            Error { hint: fault.hint, ..Error::new(Code::Denied, fault.message) }.into()
        }
        _ => fault.into(),
    }
}

/// Returns the error for a node whose spool is on another machine.
pub(crate) fn elsewhere(hello: &Hello) -> Error {
    let (node, spool) = (&hello.node, hello.spool.display());
    Error::new(Code::Invalid, format!("{node} is not on this machine: its spool {spool} was not found here"))
        .hint("use --endpoint or CAIRN_ENDPOINTS to name the node on this machine; `save --upload` can use another")
}

fn cannot_link(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::CrossesDevices
            | io::ErrorKind::PermissionDenied
            | io::ErrorKind::Unsupported
            | io::ErrorKind::TooManyLinks
    )
}

/// Takes a lock that shows the node that a client is using the file. The lock ends with the process. The node removes
/// an unlocked file 2 s after its last write, or after a day on a file system without locks.
fn in_use(file: io::Result<File>) -> Option<File> {
    file.ok().filter(|file| file.try_lock_shared().is_ok())
}

/// Gives the file to the group of `dir`. Returns false if this user may not do that.
fn give_to_group(file: &File, dir: &Path) -> io::Result<bool> {
    let group = fs::metadata(dir)?.gid();
    Ok(file.metadata()?.gid() == group || fchown(file, None, Some(group)).is_ok())
}

/// Makes the file readable by the node through the spool's group, whichever user wrote it.
fn share(file: &File, dir: &Path) -> io::Result<()> {
    let metadata = file.metadata()?;
    let shared = give_to_group(file, dir)?;
    // If the group could not be changed, grant this user's own group only read access.
    let bits = if shared { 0o660 } else { 0o640 };
    let mode = metadata.mode() & 0o7777;
    match file.set_permissions(Permissions::from_mode(mode | bits)) {
        // The file belongs to another user. The node reports an error if it cannot read it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        done => done,
    }
}

/// A file in a spool that is being written.
#[derive(Debug)]
pub struct SpoolFile {
    file: File,
    spooled: Spooled,
}

impl SpoolFile {
    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        self.spooled.path()
    }

    /// Finishes writing and returns a file that can be saved.
    pub fn commit(self) -> Spooled {
        self.spooled
    }

    /// Like [`SpoolFile::commit`], for a tar stream written by [`pack`](cairn_client_files::tree::pack). It is saved as a tree.
    #[doc(hidden)]
    pub fn commit_tree(self) -> Spooled {
        let mut spooled = self.spooled;
        spooled.kind = Kind::Tree;
        spooled
    }

    /// Returns the open file.
    #[doc(hidden)]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the open file and the handle that removes it when dropped.
    pub(crate) fn into_parts(self) -> (File, Spooled) {
        (self.file, self.spooled)
    }
}

impl Write for SpoolFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Seek for SpoolFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// A file in a spool that is ready to be saved. Dropping it removes the file, or restores it if it was moved in.
#[derive(Debug)]
pub struct Spooled {
    kind: Kind,
    incarnation: Incarnation,
    path: PathBuf,
    name: String,
    ticket: Ticket,
    home: Option<Box<Home>>,
    /// Whether a node has been asked to save the file, and may have kept it as its copy.
    handed_over: bool,
    /// Whether no application has the file, or can get it back.
    pub(crate) is_private: bool,
    /// Holds the lock that keeps the node from removing the file.
    used: Option<File>,
}

impl Spooled {
    /// Returns the incarnation of the node whose spool holds the file.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file's name within the spool.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the text by which a save on this node refers to the file: the name for a node of 0.1.0, and otherwise
    /// the [`Ticket`]. A named key cannot save a file by its name.
    pub fn reference_for(&self, node: &Hello) -> String {
        if node.has_json_service() { self.ticket.to_text() } else { self.name.clone() }
    }

    /// Promises that nobody writes to the file any more, so that the node may apply later patches to it.
    #[doc(hidden)]
    pub fn private(mut self) -> Self {
        self.is_private = true;
        self
    }

    /// Returns whether the content is a file or a packed tree.
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Drops the handle after a successful save, without restoring a moved file.
    pub(crate) fn keep(mut self) {
        self.home = None;
    }

    /// Records that a node is being asked to save the file, and may keep it as its copy.
    pub(crate) fn hand_over(&mut self) {
        self.handed_over = true;
    }

    /// Restores a moved file to its original path: the file itself if the save had no effect, and otherwise a copy.
    /// If that fails, the file stays in the spool and the error gives its path.
    pub(crate) fn give_back(mut self, outcome: Outcome) -> Result<(), FileFault> {
        self.handed_over &= outcome == Outcome::Unknown;
        self.restore()
    }

    fn restore(&mut self) -> Result<(), FileFault> {
        let Some(home) = self.home.take() else { return self.remove() };
        let path = std::mem::take(&mut self.path);
        home.give_back(&path, self.handed_over)
    }

    fn remove(&mut self) -> Result<(), FileFault> {
        let path = std::mem::take(&mut self.path);
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        // The last close can hang too.
        let (shared, used) = (path.clone(), self.used.take());
        let removed = match run_within(REMOVAL_MAX, || fs::remove_file(shared).inspect(|()| drop(used))) {
            Ok(removed) => removed,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok(()),
            Err(_) => fs::remove_file(&path),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileFault::new("remove", &path, &error)),
            _ => Ok(()),
        }
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        if let Err(fault) = self.restore() {
            tracing::error!("{}", fault.with_hint());
        }
    }
}

#[cfg(test)]
mod tests;
