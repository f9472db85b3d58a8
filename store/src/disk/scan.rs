//! The start-up scan of stored copies, and the quarantine.
//!
//! After the journal, the scan inspects everything before it changes anything, so a data directory that a newer daemon wrote is left
//! untouched.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::layout::{DRAFT, Disk, SEG, TOC, at};
use super::{CopyInfo, Position};
use crate::id::CopyId;

/// Up to this many damaged block tables are quarantined, regardless of the number of intact ones.
const DAMAGED_MAX: usize = 16;

/// A finding in the directories of copies. [`Disk::scan`] acts on it, and an offline check only reports it.
#[derive(Debug)]
pub enum Found {
    /// A copy with all its files and a valid `.toc` or note. Its bytes were not verified.
    Copy(CopyInfo),
    /// A copy with a damaged `.toc`. A start quarantines it, unless most copies are damaged.
    Damaged(CopyId, io::Error),
    /// A copy whose `.toc` is unreadable or has an unknown format version. The start fails.
    Unreadable(CopyId, io::Error),
    /// A directory of copies that cannot be listed completely. The start fails.
    Unlisted(PathBuf, io::Error),
    /// A `.seg` whose `.toc` is already in quarantine. A start completes the move.
    HalfQuarantined(CopyId),
    /// An unfinished copy: a `.seg` without the `.toc` of a plain copy, or the draft of a `.toc`. A start removes it.
    Half(PathBuf),
    /// A `.toc` without its `.seg` or its stack, which the node itself never leaves behind. A start removes it.
    Hollow(PathBuf),
    /// A file that the node did not create. It is left alone.
    Stranger(PathBuf),
}

/// The files of one copy.
#[derive(Clone, Copy, Default)]
struct Parts {
    seg: bool,
    toc: bool,
}

impl Disk {
    /// Reports the contents of each directory of copies without changing anything. Missing directories are skipped.
    /// There must be no concurrent writer, because a copy that is being written is reported as unfinished.
    pub fn survey(&self, report: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<()> {
        match self.read_tails() {
            Ok(noted) => noted.into_iter().try_for_each(|info| report(Found::Copy(info)))?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => report(Found::Unlisted(self.segments(), error))?,
        }
        self.shards().try_for_each(|shard| {
            let mut report = |found| match found {
                Found::Unlisted(_, error) if error.kind() == ErrorKind::NotFound => Ok(()),
                found => report(found),
            };
            self.survey_shard(&shard, &mut report).map(drop)
        })
    }

    /// Replays the journal and reports every copy. Then removes unfinished files and quarantines copies with a damaged `.toc`. If most are
    /// damaged, it fails and moves nothing. The reported copies are durable once it returns. Call it only at
    /// start-up, before any writes, because a copy that is being written counts as unfinished.
    pub fn scan(&self, report: &mut dyn FnMut(CopyInfo)) -> io::Result<()> {
        self.replay_journal(report)?;
        let mut damaged = Vec::new();
        let mut half_moved = Vec::new();
        let mut unfinished = Vec::new();
        let mut folders = Vec::new();
        let mut whole = 0;
        for shard in self.shards() {
            let used = self.survey_shard(&shard, &mut |found| {
                match found {
                    Found::Copy(info) => {
                        whole += 1;
                        info.position.inspect(|position| self.registry.keep(info.copy, *position));
                        report(info);
                    }
                    Found::Damaged(copy, _) => damaged.push(copy),
                    Found::HalfQuarantined(copy) => half_moved.push(copy),
                    Found::Half(path) | Found::Hollow(path) => unfinished.push(path),
                    Found::Unreadable(_, error) | Found::Unlisted(_, error) => return Err(error),
                    Found::Stranger(_) => {}
                }
                Ok(())
            })?;
            folders.extend(used.then_some(shard));
        }
        if damaged.len() > DAMAGED_MAX.max(whole) {
            let text = format!(
                "{} copies have tables that cannot be read, and {whole} have intact ones, which suggests a faulty disk. \
                 Check the disk before the next start. If the copies are really lost, move their .toc files into {}",
                damaged.len(),
                self.quarantine_folder().display()
            );
            return Err(io::Error::other(text));
        }
        self.sync_tails()?;
        for info in self.read_tails()? {
            info.position.inspect(|position| self.registry.keep(info.copy, *position));
            report(info);
        }
        self.register_stacks(&damaged)?;
        for copy in damaged.into_iter().chain(half_moved) {
            self.quarantine(copy)?;
        }
        if !unfinished.is_empty() {
            // The `.toc` of a copy's new form must be durable before the file of its old form is removed.
            folders.iter().try_for_each(|folder| self.sync_folder(folder))?;
        }
        for path in unfinished {
            self.remove(&path)?;
        }
        // A killed daemon may have renamed a `.toc` or the snapshot without syncing the directory. Both must be
        // durable before copies are reported to other nodes and before the log is purged.
        folders.push(self.snapshots());
        folders.iter().try_for_each(|folder| self.sync_folder(folder))?;
        self.sweep_stacks()
    }

    /// Records all stacks, after those of the intact copies. A quarantined or `damaged` copy keeps its stack for
    /// inspection. If its `.toc` is unreadable, it keeps every stack that no other copy uses.
    ///
    /// The previous process may have ended before it checked the other copies in the stack of a quarantined one.
    fn register_stacks(&self, damaged: &[CopyId]) -> io::Result<()> {
        let stacks = self.stacks()?;
        if stacks.is_empty() {
            return Ok(());
        }
        stacks.iter().for_each(|stack| self.registry.add(*stack));
        let mut unknown = damaged.to_vec();
        for copy in self.quarantined()? {
            match self.read_toc_at(&self.in_quarantine(copy, TOC), copy) {
                Ok((CopyInfo { position: Some(position), .. }, _)) => {
                    self.registry.keep(copy, position);
                    self.registry.report_damage(position.stack, |damage| damage.is_anywhere = true);
                }
                Ok(_) => {}
                Err(_) => unknown.push(copy),
            }
        }
        let unused: Vec<_> = stacks.into_iter().filter(|stack| !self.registry.is_kept(*stack)).collect();
        for copy in unknown {
            if !self.exists(&self.seg(copy))? && !self.exists(&self.in_quarantine(copy, SEG))? {
                unused.iter().for_each(|stack| self.registry.keep(copy, Position { stack: *stack, record: 0 }));
            }
        }
        Ok(())
    }

    /// Moves a copy into quarantine for inspection. The `.toc` moves first, and the next scan completes an
    /// interrupted move. A patched copy's stack stays in its place, and takes no more patches. A `.toc` without bytes is
    /// removed instead, as there is nothing to inspect.
    pub fn quarantine(&self, copy: CopyId) -> io::Result<()> {
        let _lock = self.lock_copy(copy);
        self.registry.set_private(copy, false);
        self.write_deferred(copy)?;
        self.write_noted(copy)?;
        let mut has_bytes = self.exists(&self.seg(copy))?;
        for stack in self.registry.kept_by(copy) {
            self.registry.close(stack);
            has_bytes |= self.has_stack(stack)?;
        }
        if !has_bytes {
            if self.remove(&self.toc(copy))? {
                self.sync_folder(&self.shard(copy))?;
            }
            return self.release_stacks(copy);
        }
        for (part, from) in [(TOC, self.toc(copy)), (SEG, self.seg(copy))] {
            match self.files.rename(&from, &self.in_quarantine(copy, part)) {
                Ok(()) => {
                    self.sync_folder(&self.quarantine_folder())?;
                    self.sync_folder(&self.shard(copy))?;
                }
                // `NotFound` is harmless only if the source is missing, and not the quarantine directory.
                Err(error) if error.kind() == ErrorKind::NotFound && !self.exists(&from)? => {}
                Err(_) if self.is_lost(&from) => {}
                Err(error) => return Err(at(&from)(error)),
            }
        }
        self.release_stacks(copy)
    }

    /// Returns the copies that have at least one file in quarantine.
    pub fn quarantined(&self) -> io::Result<BTreeSet<CopyId>> {
        let folder = self.quarantine_folder();
        let mut found = BTreeSet::new();
        for name in self.files.list(&folder).map_err(at(&folder))? {
            let name = name.map_err(at(&folder))?;
            found.extend(name.to_str().and_then(parse).map(|(copy, _)| copy));
        }
        Ok(found)
    }

    /// Returns whether a file of this copy is in quarantine.
    pub(super) fn is_quarantined(&self, copy: CopyId) -> io::Result<bool> {
        Ok(self.exists(&self.in_quarantine(copy, TOC))? || self.exists(&self.in_quarantine(copy, SEG))?)
    }

    /// Removes a copy from quarantine. It stays while the other copies of its stack await a check, so that a restart
    /// repeats that check.
    pub fn forget(&self, copy: CopyId) -> io::Result<()> {
        for stack in self.registry.kept_by(copy) {
            // A start would bring the copy back from its note.
            if self.exists(&self.tail(stack))? {
                return Ok(());
            }
        }
        if self.registry.has_unchecked_damage(copy) {
            return Ok(());
        }
        [SEG, TOC].iter().try_for_each(|part| self.remove(&self.in_quarantine(copy, part)).map(drop))?;
        self.release_stacks(copy)?;
        self.sweep_stacks()
    }

    /// Reports the contents of one directory of copies. Returns whether it has any entries.
    fn survey_shard(&self, shard: &Path, report: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<bool> {
        let mut parts = BTreeMap::<CopyId, Parts>::new();
        let mut used = false;
        let unlisted = |error| Found::Unlisted(shard.to_path_buf(), at(shard)(error));
        let names = match self.files.list(shard) {
            Ok(names) => names,
            Err(error) => return report(unlisted(error)).map(|()| used),
        };
        for name in names {
            used = true;
            let name = match name {
                Ok(name) => name,
                Err(error) => {
                    report(unlisted(error))?;
                    break;
                }
            };
            let ours = name.to_str().and_then(parse).filter(|(copy, _)| self.shard(*copy) == shard);
            match ours {
                Some((copy, SEG)) => parts.entry(copy).or_default().seg = true,
                Some((copy, TOC)) => parts.entry(copy).or_default().toc = true,
                Some((_, part)) if is_draft(part) => report(Found::Half(shard.join(&name)))?,
                _ => report(Found::Stranger(shard.join(&name)))?,
            }
        }
        for (copy, parts) in parts {
            let found = self.classify(copy, parts);
            // A crash has interrupted a change of the copy's form.
            if parts.seg && matches!(found, Found::Copy(CopyInfo { position: Some(_), .. })) {
                report(Found::Half(self.seg(copy)))?;
            }
            report(found)?;
        }
        Ok(used)
    }

    fn classify(&self, copy: CopyId, parts: Parts) -> Found {
        if parts.toc {
            let has_bytes = |info: &CopyInfo| info.position.map_or(Ok(parts.seg), |at| self.has_stack(at.stack));
            return match self.read_info(copy).and_then(|info| Ok((has_bytes(&info)?, info))) {
                Ok((true, info)) => Found::Copy(info),
                Ok(_) => Found::Hollow(self.toc(copy)),
                Err(error) if error.kind() == ErrorKind::InvalidData => Found::Damaged(copy, error),
                Err(error) => Found::Unreadable(copy, error),
            };
        }
        // If the `.toc` is in quarantine, the move of the `.seg` was interrupted.
        let quarantined_toc = self.in_quarantine(copy, TOC);
        match self.exists(&quarantined_toc) {
            Ok(true) => Found::HalfQuarantined(copy),
            Ok(false) => Found::Half(self.seg(copy)),
            Err(error) => Found::Unreadable(copy, error),
        }
    }
}

/// Drafts are numbered: `<number>.toc.tmp`.
fn is_draft(part: &str) -> bool {
    part.split_once('.').is_some_and(|(number, rest)| rest == DRAFT && number.parse::<u64>().is_ok())
}

/// Splits a file name into the copy's id and the extension.
fn parse(name: &str) -> Option<(CopyId, &str)> {
    let (id, part) = name.split_once('.')?;
    let copy = id.parse::<CopyId>().ok()?;
    // The node writes only one spelling of an id, so a file with another spelling is not its own.
    (copy.to_string() == id).then_some((copy, part))
}
