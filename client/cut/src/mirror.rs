//! The mirror of a state, and the scans that bring it up to date.

mod quiet;
mod space;

use std::cell::{Cell, OnceCell};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_store::segment::Kind;
use rustix::fs::{FileType, fstat, stat};

pub use self::quiet::Unconfirmed;
use super::content::Content;
use super::entries::{Body, Link, MirrorEntries, MirrorEntry};
use super::handles::{Handles, WritingProcess};
use super::loaded::LoadedPages;
use super::reader::{Reader, Unread};
use super::source::{ENTRIES_MAX, Source};
use super::stamp::{self, FileStamp, Inode, await_tick};
use super::store::Store;
use super::survey::Survey;
use crate::fold::LogPosition;
use cairn_client_files::sqlite::{JOURNAL, LOG, is_database, is_in_unjournaled_write};
use cairn_client_files::tree::walk::open_root;
use cairn_client_files::tree::{Accounts, Attributes, Extended, Found};
use cairn_client_protocol::fault::{Fault, FileFault};

/// Files whose stamps or logs show no change are read again after this time, at this average rate in bytes a second.
const AUDIT_AFTER: Duration = Duration::from_secs(600);
const AUDIT_BYTES_PER_SECOND: u64 = 4 << 20;
/// Longest time for which an unused rate of the audit is saved up.
const AUDIT_BURST: Duration = Duration::from_secs(60);
/// Maximum number of entries in a state that every pause walks twice.
const WALKED_TWICE_MAX: usize = 512;

/// The reason why a scan has not produced a cut.
#[derive(Debug)]
pub enum Dropped {
    /// This entry changed during the scan.
    Changed(PathBuf),
    /// This SQLite database has no journal, and is in the middle of a write.
    Unjournaled(PathBuf),
    /// The [`Limit`] was reached.
    Stopped,
    /// The mirror could not be written.
    Store(io::Error),
    /// The state could not be read.
    Unread(Fault),
}

/// A callback that returns true once a scan must stop.
pub type Limit<'a> = dyn Fn() -> bool + 'a;

/// The entries and the hashes of a state, and a private copy of its unsaved pages.
#[derive(Debug)]
pub struct Mirror {
    pub(super) source: Source,
    pub(super) store: Store,
    pub(super) entries: MirrorEntries,
    pub(super) contents: HashMap<Inode, Box<Content>>,
    /// The files whose bytes have changed since the state was last made durable.
    pub(super) unsynced: HashSet<Inode>,
    pub(super) warnings: Vec<String>,
    /// The version on which the agent has started, until a scan is complete.
    loaded: Option<Arc<LoadedPages>>,
    /// Whether a program may change the files after a cut.
    is_running: bool,
    /// Whether scans copy absent pages too.
    is_refilled: bool,
    /// Whether an absent page was needed after the program had changed it.
    pub(super) has_missed_page: Cell<bool>,
    /// The position of an entry for each inode, once an absent page of the last scan was needed.
    pub(super) positions: OnceCell<HashMap<Inode, usize>>,
    survey: Survey,
    accounts: Accounts,
    /// The attributes of the last file that was read. The next one probably shares them.
    attributes: Arc<Attributes>,
    reader: Reader,
    scans: u64,
    /// The time just before the last scan, since 1970.
    scanned_at: Duration,
    /// The time after which an unchanged file is audited.
    pub(super) audit_after: Duration,
    /// The time up to which the audit has used its rate.
    audited_until: Instant,
}

/// The inputs and the result of one scan.
struct Scan<'a> {
    handles: &'a Handles,
    must_stop: &'a Limit<'a>,
    /// Whether the scan only prepares a cut, so that files may change meanwhile.
    is_ahead: bool,
    is_paused: bool,
    copied: u64,
    /// The survey of the previous scan.
    earlier: Survey,
}

impl<'a> Scan<'a> {
    fn of_cut(handles: &'a Handles, is_paused: bool, must_stop: &'a Limit<'a>) -> Self {
        Self { handles, must_stop, is_ahead: false, is_paused, copied: 0, earlier: Survey::default() }
    }
}

impl Mirror {
    /// Creates an empty mirror that keeps its pages in `store`, an empty file.
    pub fn new(source: Source, store: File) -> Self {
        Self {
            source,
            store: Store::new(store),
            entries: MirrorEntries::default(),
            contents: HashMap::new(),
            unsynced: HashSet::new(),
            warnings: Vec::new(),
            loaded: None,
            is_running: true,
            is_refilled: false,
            has_missed_page: Cell::default(),
            positions: OnceCell::new(),
            survey: Survey::default(),
            accounts: Accounts::default(),
            attributes: Arc::new(Attributes { mode: 0, owner: None, extended: Extended::default() }),
            reader: Reader::new(),
            scans: 0,
            scanned_at: Duration::ZERO,
            audit_after: AUDIT_AFTER,
            audited_until: Instant::now(),
        }
    }

    /// Lets the first scan share the memory of this survey.
    pub fn sharing(self, survey: &Survey) -> Self {
        Self { survey: survey.clone(), ..self }
    }

    /// Lets the next scan leave out the pages that are still those of this version.
    pub fn continue_from(&mut self, loaded: Arc<LoadedPages>) {
        self.loaded = Some(loaded);
    }

    /// Returns the state that is mirrored.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the files as the last scan found them.
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Copies what has changed while the program runs, so that a pause has less to do. Also audits some files that
    /// seem unchanged. Returns the number of bytes that have changed.
    pub fn read_ahead(&mut self, handles: &Handles, must_stop: &Limit<'_>) -> Result<u64, Dropped> {
        let mut scan = Scan { is_ahead: true, ..Scan::of_cut(handles, false, must_stop) };
        self.scan(&mut scan).map(|()| scan.copied)
    }

    /// Makes the next scan compare the bytes of each file whose stamp is no proof. A last cut has no audit after it.
    pub fn distrust_stamps(&mut self) {
        self.contents.values_mut().for_each(|content| content.distrust());
    }

    /// Takes a cut: scans the state, and checks that nothing has changed since `handles` were taken. `is_paused`
    /// states whether their processes have been stopped since then.
    pub fn cut(&mut self, handles: &Handles, is_paused: bool, must_stop: &Limit<'_>) -> Result<(), Dropped> {
        await_tick(handles.at);
        let begun = Instant::now();
        self.scan(&mut Scan::of_cut(handles, is_paused, must_stop))?;
        if is_paused && self.entries.len() > WALKED_TWICE_MAX && self.has_held_still(handles.at, begun) {
            return Ok(());
        }
        self.check(handles.at, is_paused, must_stop)
    }

    fn scan(&mut self, scan: &mut Scan<'_>) -> Result<(), Dropped> {
        (self.scans, self.scanned_at) = (self.scans + 1, scan.handles.at);
        self.reader.is_urgent = scan.is_paused;
        scan.earlier = std::mem::take(&mut self.survey);
        self.positions.take();
        self.entries.begin_scan();
        let added = self.add_all(scan);
        self.entries.end_scan(added.is_ok());
        added?;
        self.loaded = None;
        let scans = self.scans;
        for (inode, mut gone) in self.contents.extract_if(|_, content| content.scan != scans) {
            self.unsynced.remove(&inode);
            gone.pages.arrange(&mut self.store, &[]);
        }
        Ok(())
    }

    fn add_all(&mut self, scan: &mut Scan<'_>) -> Result<(), Dropped> {
        if self.source.kind == Kind::Tree {
            let root = self.folder(open_root(&self.source.path), b"", false);
            self.entries.push(root.map_err(|error| self.failed(b"", error))?);
        }
        self.walk(&mut |mirror, found| match mirror.add(scan, found) {
            Err(Dropped::Changed(_)) if scan.is_ahead => Ok(()),
            added => added,
        })
    }

    /// Visits each entry of the state, except the indexes of the databases in the survey.
    fn walk(&mut self, visit: &mut dyn FnMut(&mut Self, &Found<'_>) -> Result<(), Dropped>) -> Result<(), Dropped> {
        let mut visited = Ok(());
        let walked = self.source.clone().walk(&mut |found| {
            if found.kind() != FileType::RegularFile || !self.survey.is_index(found.path) {
                visited = visit(self, found);
            }
            if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.map_err(|unread| Dropped::Unread(unread.into_fault(self.source.folder())))?;
        visited
    }

    fn add(&mut self, scan: &mut Scan<'_>, found: &Found<'_>) -> Result<(), Dropped> {
        if (scan.must_stop)() {
            return Err(Dropped::Stopped);
        }
        if self.entries.len() >= ENTRIES_MAX {
            return Err(Dropped::Unread(self.source.too_many_entries()));
        }
        let entry = |body| MirrorEntry::new(found.path, &found.stat, found.is_followed(), body);
        let added = match found.kind() {
            FileType::RegularFile => Ok(self.file(scan, found).map(|()| entry(Body::File))?),
            FileType::Directory => self.folder(found.open(), found.path, found.is_followed()),
            FileType::Symlink => found.target().map(|target| {
                let attributes = Attributes::of(&found.stat, &mut self.accounts);
                entry(Body::Link(Box::new(Link { attributes, leads_out: found.leads_out(&target), target })))
            }),
            kind => Ok(entry(Body::Special(kind))),
        };
        self.entries.push(added.map_err(|error| self.failed(found.path, error))?);
        Ok(())
    }

    fn folder(&mut self, opened: io::Result<File>, path: &[u8], is_followed: bool) -> io::Result<MirrorEntry> {
        let folder = opened?;
        let stat = fstat(&folder)?;
        let body = Body::Folder(Attributes::read(&folder, &mut self.accounts)?.into());
        Ok(MirrorEntry::new(path, &stat, is_followed, body))
    }

    /// Brings a regular file up to date.
    fn file(&mut self, scan: &mut Scan<'_>, found: &Found<'_>) -> Result<(), Dropped> {
        let stamp = FileStamp::of(&found.stat);
        let mut content = self.contents.remove(&stamp.inode).unwrap_or_else(|| self.new_content(stamp.inode));
        if content.scan != self.scans {
            content.set_kept(match self.source.kind {
                Kind::Tree => found.path.ends_with(JOURNAL.as_bytes()),
                Kind::File => self.source.path.file_name().is_none_or(|name| name.as_bytes() != found.path),
            });
        }
        let updated = self.update(scan, found, &mut content);
        content.scan = self.scans;
        if updated.is_ok() {
            self.survey.add(&self.source, &scan.earlier, found.path, (stamp, content.used, content.is_database));
        }
        self.contents.insert(stamp.inode, content);
        updated
    }

    fn new_content(&self, inode: Inode) -> Box<Content> {
        let loaded = self.loaded.as_ref().and_then(|loaded| loaded.content_of(inode, &self.attributes));
        Box::new(loaded.unwrap_or_else(|| Content::new(self.attributes.clone())))
    }

    fn update(&mut self, scan: &mut Scan<'_>, found: &Found<'_>, content: &mut Content) -> Result<(), Dropped> {
        let stamp = FileStamp::of(&found.stat);
        if content.scan == self.scans && content.stamp == Some(stamp) {
            // Another name of the same file.
            return Ok(());
        }
        if content.scan == self.scans && !scan.is_ahead {
            // The file has changed between two of its names, or two files have the same inode number.
            return Err(Dropped::Changed(self.path_of(found.path)));
        }
        let own_use = scan.handles.own_use(stamp.inode);
        let is_current = content.is_current(stamp) && !own_use.is_some_and(|used| used.may_be_mapped);
        let is_audited = (is_current || content.log.is_some()) && scan.is_ahead && self.audits(content);
        if is_audited {
            content.log = None;
        }
        let is_skipped = is_current && !is_audited;
        // An encrypted database is recognised only once it has a log, and a lock changes no times.
        if is_skipped && !content.is_database && self.source.kind == Kind::Tree {
            content.used = scan.handles.use_after(stamp.inode, content.used);
            return Ok(());
        }
        // Reading ahead renews the position in a database's log. If that was lost, the pause would read the whole file.
        let needs_position =
            || content.is_database && LogPosition::is_followed(&self.path_of(found.path), stamp.size);
        if let Some(used) = own_use.filter(|_| scan.is_ahead && !is_audited && content.has_few_changes(stamp))
            && !stamp.is_settled(scan.handles.at, true)
            && !needs_position()
        {
            // The pause must read this file in any case. Its changed hash ensures that there is a pause.
            (content.used, content.is_settled, content.hash) = (used, false, 0);
            return Ok(());
        }
        let (path, hash) = (self.path_of(found.path), content.hash);
        let file = self.open(found)?;
        content.is_database = is_database(&path, &file);
        if content.is_database && !scan.is_ahead && is_in_unjournaled_write(&path, &file) {
            return Err(Dropped::Unjournaled(path));
        }
        if is_skipped {
            content.used = scan.handles.use_after(stamp.inode, content.used);
            // The next round of the log overwrites an old position sooner. A file that was read before its log existed gets one.
            if content.is_database && content.used.is_open() && !scan.is_ahead {
                let now = LogPosition::read(&path, &file, content.log.as_deref()).map(|(now, _)| Box::new(now));
                content.log = now.filter(|_| has_stamp(&file, stamp)).or(content.log.take());
            }
            return Ok(());
        }
        content.stamp = None;
        content.used = scan.handles.use_of(&found.stat, &file);
        // SQLite writes synchronously, so none of its writes is under way during a pause.
        let may_be_writing = content.used.is_open() && !(scan.is_paused && content.is_database);
        content.is_settled = !content.may_hide_changes() && stamp.is_settled(scan.handles.at, may_be_writing);
        let attributes =
            Attributes::read(&file, &mut self.accounts).map_err(|error| self.failed(found.path, error))?;
        if attributes != *self.attributes {
            self.attributes = Arc::new(attributes);
        }
        content.attributes = self.attributes.clone();
        scan.copied += self.read(content, found, &file, scan.must_stop)?;
        if is_audited && is_current && content.hash != hash && has_stamp(&file, stamp) {
            content.hides_changes = true;
            tracing::warn!(
                "{} has changed although its times have not: it is now read for every cut",
                path.display()
            );
        }
        Ok(())
    }

    /// Opens the file that the walk has found, unless another one has replaced it.
    fn open(&self, found: &Found<'_>) -> Result<File, Dropped> {
        let file = found.open().map_err(|error| self.failed(found.path, error))?;
        let is_same = fstat(&file).is_ok_and(|opened| stamp::inode(&opened) == stamp::inode(&found.stat));
        if is_same { Ok(file) } else { Err(Dropped::Changed(self.path_of(found.path))) }
    }

    fn read(
        &mut self,
        content: &mut Content,
        found: &Found<'_>,
        file: &File,
        must_stop: &Limit<'_>,
    ) -> Result<u64, Dropped> {
        let earlier = content.log.take();
        let is_log = || found.path.strip_suffix(LOG.as_bytes()).is_some_and(|path| self.survey.has_database_at(path));
        let log = match content.used.is_open() && !content.hides_changes {
            true if content.is_database => LogPosition::read(&self.path_of(found.path), file, earlier.as_deref()),
            true if is_log() => LogPosition::read_log(file, earlier.as_deref()),
            _ => None,
        };
        let (log, written) = log.unzip();
        let known = (FileStamp::of(&found.stat), written.flatten());
        let copying = self.copying(content);
        let read = content.read((&mut self.store, copying), file, known, &mut self.reader, must_stop);
        content.log = log.filter(|_| read.is_ok()).map(Box::new);
        self.entries.set_changed(stamp::inode(&found.stat));
        if !matches!(read, Ok(0)) {
            self.unsynced.insert(stamp::inode(&found.stat));
        }
        read.map_err(|unread| match unread {
            Unread::Source(error) => self.failed(found.path, error),
            Unread::Store(error) => Dropped::Store(error),
            Unread::Stopped => Dropped::Stopped,
        })
    }

    /// Returns whether to read a file that seems unchanged, and charges the audit's rate for it.
    fn audits(&mut self, content: &Content) -> bool {
        let now = Instant::now();
        let is_due = now - content.read_whole_at >= self.audit_after && self.audited_until <= now;
        if is_due {
            let unused = (now - self.audited_until).min(AUDIT_BURST);
            let cost = Duration::from_millis(content.data_bytes() / (AUDIT_BYTES_PER_SECOND / 1000));
            self.audited_until = now - unused + cost;
        }
        is_due
    }

    /// Returns whether the scan that has `begun` then has certainly found the state as of `since`. A file that it has not
    /// read may have changed after the scan passed it, which does no harm.
    fn has_held_still(&self, since: Duration, begun: Instant) -> bool {
        self.entries.iter().all(|entry| {
            let (stamp, content) = (entry.stamp, self.contents.get(&entry.stamp.inode));
            let was_read =
                matches!(entry.body, Body::Folder(_)) || content.is_some_and(|content| content.read_at >= begun);
            let is_same = || stat(self.path_of(&entry.path)).is_ok_and(|now| FileStamp::of(&now) == stamp);
            let has_other_writer = content.is_some_and(|content| content.used.writer == WritingProcess::Other);
            stamp.changed <= since
                && !has_other_writer
                && (!was_read || stamp.changed.subsec_nanos() > 0 && is_same())
        })
    }

    /// Walks the state again, and checks that it is still as the scan found it and has not changed after `since`.
    fn check(&mut self, since: Duration, is_paused: bool, must_stop: &Limit<'_>) -> Result<(), Dropped> {
        let mut at = usize::from(self.source.kind == Kind::Tree);
        self.walk(&mut |mirror, found| {
            let changed = |mirror: &Self| Dropped::Changed(mirror.path_of(found.path));
            let entry =
                mirror.entries.get(at).filter(|entry| *entry.path == *found.path).ok_or_else(|| changed(mirror))?;
            at += 1;
            let (was, now) = (entry.stamp, FileStamp::of(&found.stat));
            // The times of a directory also change with its excluded entries.
            let has_times = matches!(entry.body, Body::File | Body::Link(_));
            let is_recent = since < now.changed && now.changed <= stamp::now();
            if was.inode != now.inode
                || has_times && (was != now || is_recent)
                || mirror.differs(found, is_paused, must_stop)?
            {
                return Err(changed(mirror));
            }
            if must_stop() { Err(Dropped::Stopped) } else { Ok(()) }
        })?;
        self.entries.get(at).map_or(Ok(()), |gone| Err(Dropped::Changed(self.path_of(&gone.path))))
    }

    /// Reads a file again if a running process may have mapped it, and returns whether its bytes have changed.
    fn differs(&mut self, found: &Found<'_>, is_paused: bool, must_stop: &Limit<'_>) -> Result<bool, Dropped> {
        let inode = stamp::inode(&found.stat);
        let is_exposed = |content: &Content| {
            content.may_hide_changes() && (!is_paused || content.used.writer == WritingProcess::Other)
        };
        if !self.contents.get(&inode).map(Box::as_ref).is_some_and(is_exposed) {
            return Ok(false);
        }
        let file = self.open(found)?;
        let Some(mut content) = self.contents.remove(&inode) else { return Ok(false) };
        let copied = self.read(&mut content, found, &file, must_stop);
        self.contents.insert(inode, content);
        Ok(copied? > 0)
    }

    pub(super) fn path_of(&self, path: &[u8]) -> PathBuf {
        self.source.path_of(path)
    }

    fn failed(&self, path: &[u8], error: io::Error) -> Dropped {
        // The entry has vanished, has shrunk, or was replaced by a link.
        let is_change =
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::NotADirectory)
                || matches!(error.raw_os_error(), Some(libc::ELOOP | libc::ENXIO | libc::ESTALE));
        match is_change {
            true => Dropped::Changed(self.path_of(path)),
            false => Dropped::Unread(FileFault::new("read", &self.path_of(path), &error).into()),
        }
    }
}

fn has_stamp(file: &File, stamp: FileStamp) -> bool {
    fstat(file).is_ok_and(|now| FileStamp::of(&now) == stamp)
}
