//! Checks the identity, Raft log and snapshot, and rebuilds the state from them as a start would.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use cairn_store::disk::{CopyInfo, Disk, SPOOL_MARK, read_text};
use cairn_store::id::{CopyId, NodeId};
use cairn_store::meta::State;
use cairn_store::meta::apply::Position;
use cairn_store::segment::Standing;
use openraft::EntryPayload;

use super::temp_copy::{Copied, copied, ours};
use super::{Finding, OnFinding, What};
use crate::cluster::identity::Identity;
use crate::raft::View;
use crate::raft::log::{LogExtent, LogTuning, WalLog};
use crate::raft::types::LogId;

const NO_START: &str = "not start, and leave it unchanged: restore it, or let this machine join as a new node with an \
                        empty data directory";
/// Action for a log that ends within a record. A torn write cannot be distinguished from data that the disk lost.
const TAIL: &str = "truncate it: a write interrupted by a crash was never acknowledged. If the disk lost the end of an \
                    acknowledged record, that record is dropped too";
pub(super) const REMOVED: &str = "not start: the machine can join as a new node with an empty data directory";

/// The identity and state that were read from the data directory.
pub(super) struct StoredState {
    /// `None` if `node.toml` is missing or unreadable.
    pub(super) identity: Option<Identity>,
    /// Whether the node was removed from its cluster and can never start again.
    pub(super) removed: bool,
    states: Option<States>,
}

/// The replicated state at two positions. A power cut can roll back the recorded commit index, but not the entries.
struct States {
    /// State at the last entry that is known to be committed.
    agreed: State,
    /// State after every entry of the log.
    newest: State,
    /// Id of the last entry in `newest`.
    last: Option<LogId>,
    /// Whether there is neither a vote nor a snapshot, as if the node had never run.
    blank: bool,
}

impl StoredState {
    /// Reports a lost log: one that is blank although the `log-begun` marker or existing copies show that the node
    /// has run.
    pub(super) fn check_log(&self, disk: &Disk, copies: u64, report: &mut OnFinding<'_>) -> io::Result<()> {
        let begun = match self.identity.as_ref().map(|identity| disk.log_was_begun(identity.incarnation)) {
            Some(Err(error)) if ours(&error) => return Err(error),
            Some(Err(error)) => {
                report(Finding::bad(What::Log, &disk.log_mark(), error, NO_START));
                return Ok(());
            }
            begun => begun.transpose()?.unwrap_or(false),
        };
        if !self.states.as_ref().is_some_and(|states| states.blank) {
            return Ok(());
        }
        let why = if copies > 0 { "copies exist" } else { "the node has run before" };
        if copies > 0 || begun {
            let problem = format!("it is empty, but {why}: the log was lost, including the node's vote");
            report(Finding::bad(What::Log, &disk.dir().join("log"), problem, NO_START));
        }
        Ok(())
    }

    /// Returns the standing of a copy, which is `Referenced` if either state refers to it. `None` without a state.
    pub(super) fn standing(&self, copy: &CopyInfo) -> Option<Standing> {
        let of = |state: &State| state.standing(copy.segment, copy.version, copy.copy);
        let states = self.states.as_ref()?;
        Some(match of(&states.newest) {
            Standing::Referenced => Standing::Referenced,
            _ => of(&states.agreed),
        })
    }

    /// Calls `show` for each durable copy that the cluster expects on this node.
    pub(super) fn for_each_expected(&self, show: &mut dyn FnMut(CopyId) -> io::Result<()>) -> io::Result<()> {
        let (Some(me), Some(states)) = (self.me(), &self.states) else { return Ok(()) };
        for segment in states.agreed.segments.values() {
            for (version, record) in &segment.versions {
                for copy in record.durable().filter(|copy| copy.node == me) {
                    if states.newest.standing(segment.id, *version, copy.id) == Standing::Referenced {
                        show(copy.id)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the copies that the cluster lists on this node, in any state. `None` without a state.
    pub(super) fn listed(&self) -> Option<BTreeSet<CopyId>> {
        let (me, states) = (self.me()?, self.states.as_ref()?);
        let mut listed = states.agreed.copies_on(me);
        listed.append(&mut states.newest.copies_on(me));
        Some(listed)
    }

    /// Returns the node's name, if the state contains it.
    pub(super) fn name(&self) -> Option<String> {
        let member = self.states.as_ref()?.newest.members.get(&self.me()?)?;
        Some(member.profile.name.to_string())
    }

    /// Whether the cluster was restored from another one, and therefore adopts that cluster's copies.
    pub(super) fn inherits(&self) -> bool {
        self.states.as_ref().is_some_and(|states| states.newest.origin.is_some())
    }

    /// Returns the state after every log entry, and the term of the last entry.
    pub(super) fn into_newest(self) -> Option<(State, u64)> {
        let states = self.states.filter(|states| !states.blank)?;
        Some((states.newest, states.last.map_or(0, |last| last.leader_id.term)))
    }

    fn me(&self) -> Option<NodeId> {
        self.identity.as_ref().map(|identity| identity.node)
    }
}

/// Checks everything that a start reads before it scans the copies.
pub(super) fn read(disk: &Disk, report: &mut OnFinding<'_>) -> io::Result<StoredState> {
    if let Err(error) = Disk::open(disk.dir()) {
        report(Finding::bad(What::Folder, disk.dir(), &error, "not start: restore the missing or damaged files"));
    }
    let identity = read_identity(disk, report)?;
    let snapshot = read_snapshot(disk, report)?;
    let states = read_log(disk, snapshot, report)?;
    let removed = read_removal(disk, identity.as_ref(), report)?;
    Ok(StoredState { identity, removed, states })
}

fn read_identity(disk: &Disk, report: &mut OnFinding<'_>) -> io::Result<Option<Identity>> {
    let path = disk.dir().join("node.toml");
    let text = match disk.read_identity() {
        Ok(Some(text)) => text,
        Ok(None) => {
            report(Finding::bad(What::Identity, &path, "it is missing, but the log exists", NO_START));
            return Ok(None);
        }
        Err(error) if ours(&error) => return Err(error),
        Err(error) => {
            report(Finding::bad(What::Identity, &path, error, NO_START));
            return Ok(None);
        }
    };
    let identity = match Identity::from_toml(&text) {
        Ok(identity) => identity,
        Err(error) => {
            // Keep only the first line. The rest is an excerpt that would invite editing the file.
            let why = error.to_string();
            report(Finding::bad(What::Identity, &path, why.lines().next().unwrap_or_default(), NO_START));
            return Ok(None);
        }
    };
    let mark = disk.spool().join(SPOOL_MARK);
    if read_text(&mark).is_ok_and(|text| text.trim() == identity.incarnation.to_string()) {
        return Ok(Some(identity));
    }
    report(Finding::note(What::Identity, &mark, "it does not name this node", "rewrite it"));
    Ok(Some(identity))
}

/// Whether the node was removed from its cluster.
fn read_removal(disk: &Disk, identity: Option<&Identity>, report: &mut OnFinding<'_>) -> io::Result<bool> {
    let Some(identity) = identity else { return Ok(false) };
    match disk.was_removed(identity.incarnation) {
        Ok(removed) => {
            if removed {
                let what = "the node was removed from its cluster";
                report(Finding::note(What::Identity, &disk.removed_mark(), what, REMOVED));
            }
            Ok(removed)
        }
        Err(error) if ours(&error) => Err(error),
        Err(error) => {
            report(Finding::bad(What::Identity, &disk.removed_mark(), error, NO_START));
            Ok(false)
        }
    }
}

/// Returns the state in the snapshot, an empty state if there is no snapshot, or `None` if it is unusable.
fn read_snapshot(disk: &Disk, report: &mut OnFinding<'_>) -> io::Result<Option<View>> {
    let path = disk.snapshot();
    match fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Some(View::default())),
        // Do not open a special file. The check of the data directory reports it.
        Ok(found) if !found.is_file() => return Ok(None),
        _ => {}
    }
    let read = disk.read_snapshot().and_then(|source| match source {
        Some(mut source) => View::read(&mut source),
        None => Ok(View::default()),
    });
    match read {
        Ok(view) => Ok(Some(view)),
        Err(error) if ours(&error) => Err(error),
        Err(error) => {
            report(Finding::bad(What::Snapshot, &path, error, NO_START));
            Ok(None)
        }
    }
}

fn read_log(disk: &Disk, snapshot: Option<View>, report: &mut OnFinding<'_>) -> io::Result<Option<States>> {
    let path = disk.dir().join("log");
    let beside = match copied(&path)? {
        Copied::Absent => return Ok(None),
        Copied::Unreadable(error) => {
            report(Finding::bad(What::Log, &path, error, NO_START));
            return Ok(None);
        }
        Copied::Whole(beside) => beside,
    };
    let before = lengths(beside.path())?;
    let tuning = LogTuning { ballast_bytes: 0, ..LogTuning::default() };
    let opened = WalLog::open(beside.path(), tuning).and_then(|log| Ok((log.span()?, log)));
    let bad = |error: io::Error, will: &str| {
        // Show the real path instead of the temporary one.
        let why = error.to_string().replace(&beside.path().display().to_string(), &path.display().to_string());
        Finding::bad(What::Log, &path, why, will)
    };
    let (span, log) = match opened {
        Ok(opened) => opened,
        Err(error) if ours(&error) => return Err(error),
        Err(error) => {
            report(bad(error, NO_START));
            return Ok(None);
        }
    };
    for (name, length) in before {
        let left = fs::metadata(beside.path().join(&name)).map_or(0, |found| found.len());
        if left < length {
            let problem = format!("the last {} bytes are a write that never finished", length - left);
            report(Finding::note(What::Log, &path.join(&name), problem, TAIL));
        }
    }
    let Some(view) = snapshot else {
        // Without a usable snapshot, only check that the log is readable.
        if let Err(error) = log.read_through(&mut |_| {}) {
            report(bad(error, NO_START));
        }
        return Ok(None);
    };
    if !fits(&span, &view, &path, report) {
        return Ok(None);
    }
    match replay(&log, &span, view) {
        Ok(states) => Ok(Some(states)),
        Err(error) => {
            report(bad(error, "not start, or stop as soon as it reads that entry"));
            Ok(None)
        }
    }
}

/// Whether the log continues where the snapshot ends.
fn fits(span: &LogExtent, view: &View, path: &Path, report: &mut OnFinding<'_>) -> bool {
    let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
    let (applied, purged) = (index(&view.applied), index(&span.purged));
    if purged > applied {
        let end = applied.map_or("there is no snapshot".into(), |end| format!("the snapshot ends at {end}"));
        let problem = format!("its entries up to {} were purged, but {end}", purged.unwrap_or_default());
        report(Finding::bad(What::Log, path, problem, NO_START));
        return false;
    }
    if span.vote.is_none() && applied.is_some() {
        let problem = "it is empty, but the snapshot is not: the log was lost, including the node's vote";
        report(Finding::bad(What::Log, path, problem, NO_START));
    }
    true
}

/// Applies the log entries that follow the snapshot.
fn replay(log: &WalLog, span: &LogExtent, view: View) -> io::Result<States> {
    let (applied, mut last) = (view.applied.map(|id| id.index), view.applied);
    let committed = span.committed.map(|id| id.index);
    let mut newest = view.state;
    let mut agreed = newest.clone();
    log.read_through(&mut |entry| {
        let at = Position { term: entry.log_id.leader_id.term, index: entry.log_id.index };
        if Some(at.index) <= applied {
            return;
        }
        last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Normal(app) => drop(newest.apply(at, &app.0)),
            EntryPayload::Membership(_) | EntryPayload::Blank => newest.skip(at),
        }
        if Some(at.index) <= committed {
            agreed = newest.clone();
        }
    })?;
    let blank = span.vote.is_none() && applied.is_none();
    Ok(States { agreed, newest, last, blank })
}

fn lengths(folder: &Path) -> io::Result<Vec<(std::ffi::OsString, u64)>> {
    let entries = fs::read_dir(folder)?;
    entries.map(|entry| entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?.len())))).collect()
}
