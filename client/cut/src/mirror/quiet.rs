//! The cut of a large directory in which only open files change. Its pause needs no walk.
//!
//! ```text
//! read ahead ──► pause ──► reread the open files ──► resume ──► confirm that nothing else has changed
//! ```
//!
//! An entry with the same stamp before and after the pause was the same during the pause. For a directory, that includes
//! its names, so even a file that existed only for a moment is noticed. If any stamp differs, there is no cut.
//!
//! That holds however old the last scan is, so reading ahead usually needs no walk either.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use cairn_client_files::tree::walk::walk_names;
use cairn_store::disk::FsType;
use rustix::fs::{Stat, stat};

use super::{Body, Dropped, Limit, Mirror, MirrorEntry, Scan, Survey, WALKED_TWICE_MAX, await_tick};
use crate::handles::{Handles, WritingProcess};
use crate::stamp::{self, FileStamp};

/// Time without a change after which an entry will probably not change around the next pause either.
const QUIET_AFTER: Duration = Duration::from_secs(5);

/// Longest time for which reading ahead does without a scan. Only a scan audits the other files.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);

/// The positions of the entries that a pause has read again. It is a cut only after [`Mirror::confirm`].
#[derive(Debug)]
#[must_use]
pub struct Unconfirmed(BTreeSet<usize>);

impl Mirror {
    /// Returns whether [`Mirror::cut_open_files`] is safe, and worth trying. If it fails, the cut needs a second pause.
    pub fn is_quiet(&self) -> bool {
        let is_quiet = |entry: &MirrorEntry| {
            let stamp = entry.stamp;
            let writer = || self.contents.get(&stamp.inode).map(|content| content.used.writer);
            stamp.changed.saturating_add(QUIET_AFTER) < self.scanned_at
                || matches!(writer(), Some(WritingProcess::Program { .. }))
        };
        let is_plain = |entry: &MirrorEntry| !entry.is_followed && entry.stamp.changed.subsec_nanos() > 0;
        self.entries.len() > WALKED_TWICE_MAX
            && self.entries.iter().all(|entry| is_quiet(entry) && is_plain(entry))
            && self.survey.files().all(|(.., writer)| writer != WritingProcess::Other)
            && self.has_exact_times()
    }

    /// Returns whether every change of a directory's names shows in its times at once.
    fn has_exact_times(&self) -> bool {
        let mut devices = HashSet::new();
        let folders = self.entries.iter().filter(|entry| matches!(entry.body, Body::Folder(_)));
        folders
            .filter(|folder| devices.insert(folder.stamp.inode.0))
            .all(|folder| FsType::at(&self.path_of(&folder.path)).is_ok_and(FsType::has_local_times))
    }

    /// Works like [`Mirror::read_ahead`] for the files that [`Mirror::cut_open_files`] would read. Returns `None` if a
    /// scan is needed instead. `inspected` is a recent survey.
    pub fn read_open_files_ahead(
        &mut self,
        handles: &Handles,
        inspected: &Survey,
        must_stop: &Limit<'_>,
    ) -> Option<u64> {
        if handles.at.abs_diff(self.scanned_at) > SCAN_INTERVAL || !self.has_closed_entries_of(inspected) {
            return None;
        }
        let mut scan = Scan { is_ahead: true, ..Scan::of_cut(handles, false, must_stop) };
        self.reread_in_doubt(&mut scan).ok().map(|_| scan.copied)
    }

    /// Returns whether no directory has changed, and no file that is closed in a survey. A pause would be wasted otherwise.
    fn has_closed_entries_of(&self, survey: &Survey) -> bool {
        let mut files = self.survey.files().zip(survey.files());
        let mut folders = self.entries.iter().filter(|entry| matches!(entry.body, Body::Folder(_)));
        files.all(|((_, was, _), (_, now, writer))| was == now || matches!(writer, WritingProcess::Program { .. }))
            && folders.all(|was| stat(self.path_of(&was.path)).is_ok_and(|now| FileStamp::of(&now) == was.stamp))
    }

    /// Rereads the files that the paused processes of `handles` have open, and those that the last scan has left in doubt.
    pub fn cut_open_files(&mut self, handles: &Handles, must_stop: &Limit<'_>) -> Result<Unconfirmed, Dropped> {
        await_tick(handles.at);
        let begun = Instant::now();
        let positions = self.reread_in_doubt(&mut Scan::of_cut(handles, true, must_stop))?;
        match self.has_held_still(handles.at, begun) {
            true => Ok(Unconfirmed(positions)),
            false => Err(Dropped::Changed(self.path_of(b""))),
        }
    }

    /// Checks that all other entries are still as the last scan found them. The program may run again.
    pub fn confirm(&mut self, Unconfirmed(reread): &Unconfirmed, must_stop: &Limit<'_>) -> Result<(), Dropped> {
        let mut at = 0;
        let mut expect = |mirror: &Self, path: &[u8], now: &Stat| {
            let is_same = mirror.entries.get(at).is_some_and(|entry| {
                let was = entry.stamp;
                let is_unchanged = was == FileStamp::of(now) && was.is_settled(mirror.scanned_at, false);
                *entry.path == *path && (is_unchanged || reread.contains(&at))
            });
            at += 1;
            if is_same { Ok(()) } else { Err(Dropped::Changed(mirror.path_of(path))) }
        };
        let root = stat(&self.source.path).map_err(|error| self.failed(b"", error.into()))?;
        expect(self, b"", &root)?;
        self.walk(&mut |mirror, found| match must_stop() {
            true => Err(Dropped::Stopped),
            false => expect(mirror, found.path, &found.stat),
        })?;
        self.entries.get(at).map_or(Ok(()), |gone| Err(Dropped::Changed(self.path_of(&gone.path))))
    }

    /// Brings the files in doubt up to date, and returns their positions.
    fn reread_in_doubt(&mut self, scan: &mut Scan<'_>) -> Result<BTreeSet<usize>, Dropped> {
        let positions = self.entries.iter().enumerate().filter(|(_, entry)| self.is_in_doubt(entry, scan.handles));
        let positions: BTreeSet<usize> = positions.map(|(at, _)| at).collect();
        self.scans += 1;
        self.reader.is_urgent = scan.is_paused;
        positions.iter().try_for_each(|at| self.reread(scan, *at))?;
        Ok(positions)
    }

    /// Returns whether an entry is a file whose content or use may differ although its stamp does not.
    fn is_in_doubt(&self, entry: &MirrorEntry, handles: &Handles) -> bool {
        let stamp = entry.stamp;
        let content = self.contents.get(&stamp.inode);
        let is_idle =
            content.is_some_and(|known| known.is_current(stamp) && !known.used.is_open() && !known.is_database);
        matches!(entry.body, Body::File) && (!is_idle || handles.own_use(stamp.inode).is_some())
    }

    /// Brings the file at a position up to date, unless it has vanished or was replaced.
    fn reread(&mut self, scan: &mut Scan<'_>, at: usize) -> Result<(), Dropped> {
        let Some(entry) = self.entries.get(at) else { return Ok(()) };
        let (root, path, inode) = (self.source.path.clone(), entry.path.clone(), entry.stamp.inode);
        let mut read = Err(Dropped::Changed(self.path_of(&path)));
        let walked = walk_names(&root, [OsStr::from_bytes(&path)].into_iter(), &mut |found| {
            if stamp::inode(&found.stat) == inode {
                read = self.file(scan, found).map(|()| found.stat);
            }
            ControlFlow::Break(())
        });
        walked.map_err(|unread| Dropped::Unread(unread.into_fault(&root)))?;
        self.entries.set_stat(at, &read?);
        Ok(())
    }
}
