//! Verifies every block of every copy against its block table, and reports quarantined and missing copies. The
//! copies of a stack share most of their bytes, which are read once.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use cairn_store::digest::{BLOCK_BYTES, block_count, block_len};
use cairn_store::disk::{CopyInfo, Disk, Found, OpenCopy, Position};
use cairn_store::id::{CopyId, StackId};
use cairn_store::segment::Standing;

use super::state::StoredState;
use super::temp_copy::ours;
use super::{Finding, OnFinding, What};

const UNKNOWN: &str = "do nothing until its log and snapshot are readable";
const JOURNALLED: &str = "write the copy again from the journal";
const FOREIGN: &str = "leave it alone: it belongs to another cluster";
const INHERITED: &str = "adopt it if it is intact and the cluster knows its version, or else leave it alone";

/// Checks all copies. Returns the number and the total bytes of those that belong to this cluster.
pub(super) fn check(
    disk: &Disk,
    known: &StoredState,
    report: &mut OnFinding<'_>,
    moved: &mut dyn FnMut(u64),
) -> io::Result<(u64, u64)> {
    let journalled = match disk.journalled() {
        Err(error) if ours(&error) => return Err(error),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            report(Finding::bad(What::Folder, &disk.dir().join("segments"), error, "not start"));
            BTreeSet::new()
        }
        journalled => journalled.unwrap_or_default(),
    };
    let report: &mut OnFinding<'_> = &mut |finding| {
        let copy = Path::new(&finding.path).file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        match copy.is_some_and(|copy| journalled.contains(&copy)) && finding.bad {
            true => report(Finding { bad: false, node_will: JOURNALLED.into(), ..finding }),
            false => report(finding),
        }
    };
    let mut all = Vec::new();
    disk.survey(&mut |found| {
        match found {
            Found::Copy(info) => all.push(info),
            Found::Unlisted(_, error) if ours(&error) => return Err(error),
            other => remains(disk, other).into_iter().for_each(&mut *report),
        }
        Ok(())
    })?;
    all.sort_by_key(|info| info.position.map(|position| (position.stack, position.record)));
    let (mut copies, mut bytes, mut verifier) = (0, 0, Verifier { disk, moved, passed: None, failed: None });
    for info in all {
        let foreign = known.identity.as_ref().is_some_and(|identity| identity.cluster != info.cluster);
        if !foreign {
            copies += 1;
            bytes += info.size;
        }
        copy(&mut verifier, known, &info, foreign, report)?;
    }
    let aside = quarantined(disk, report)?;
    quarantine(disk, known, &aside, report);
    known.for_each_expected(&mut |copy| {
        match disk.toc(copy).try_exists() {
            Ok(false) if disk.is_noted(copy) => {}
            Ok(false) => report(missing(disk, copy, &aside)),
            Err(error) if ours(&error) => return Err(error),
            // A leftover or unreadable block table has already been reported.
            Ok(true) | Err(_) => {}
        }
        Ok(())
    })?;
    Ok((copies, bytes))
}

fn copy(
    verifier: &mut Verifier<'_>,
    known: &StoredState,
    info: &CopyInfo,
    foreign: bool,
    report: &mut OnFinding<'_>,
) -> io::Result<()> {
    let path = verifier.disk.path_of(info.copy);
    let standing = known.standing(info);
    let what = format!("version {} of {}", info.version, info.name);
    let elsewhere = if known.inherits() { INHERITED } else { FOREIGN };
    if let Some(problem) = verifier.verify(info)? {
        let will = match standing {
            _ if foreign => elsewhere,
            None => UNKNOWN,
            Some(Standing::Referenced) => {
                "keep it until it is requested or scrubbed (repair.scrub_every), then use another copy, quarantine this \
                 one and report it to the cluster"
            }
            Some(unused) => fate(unused),
        };
        report(Finding::bad(What::Copy, &path, format!("{what}: {problem}"), will));
        return Ok(());
    }
    let (why, will) = match standing {
        _ if foreign => ("it belongs to another cluster", elsewhere),
        None | Some(Standing::Referenced) => return Ok(()),
        Some(Standing::Lost) => ("the cluster has recorded it as lost", fate(Standing::Lost)),
        Some(Standing::Ended) => ("the cluster no longer refers to it", fate(Standing::Ended)),
        Some(Standing::Open) => ("nothing in this node's state refers to it", fate(Standing::Open)),
    };
    report(Finding::note(What::Orphan, &path, format!("{what}: {why}"), will));
    Ok(())
}

/// Describes what the collector does with a copy of this standing.
fn fate(standing: Standing) -> &'static str {
    match standing {
        Standing::Referenced => "keep it",
        Standing::Lost => "keep it for inspection until the cluster no longer lists it",
        Standing::Ended => "remove it",
        Standing::Open => "remove it when its receipt expires, unless the cluster refers to it by then",
    }
}

/// Verifies copies one after another, those of a stack in the order of their records.
struct Verifier<'a> {
    disk: &'a Disk,
    moved: &'a mut dyn FnMut(u64),
    /// The position of the copy that has passed last.
    passed: Option<Position>,
    /// The stack and the index of the block that has failed last. The next copy probably has the same damage.
    failed: Option<(StackId, u64)>,
}

impl Verifier<'_> {
    /// Verifies a copy and returns the problem, if any. Fails if the check itself cannot continue.
    fn verify(&mut self, info: &CopyInfo) -> io::Result<Option<String>> {
        let opened = self.disk.open_to_verify(info.copy);
        let (blocks, OpenCopy { toc, content, .. }) =
            match opened.and_then(|opened| Ok((opened.blocks_to_verify(self.passed)?, opened))) {
                Ok(opened) => opened,
                Err(error) if ours(&error) => return Err(error),
                Err(error) => return Ok(Some(error.to_string())),
            };
        content.forget_cached();
        let (size, stack) = (toc.table.size(), info.position.map(|position| position.stack));
        if content.size() != size {
            return Ok(Some(format!("it has {} bytes instead of {size}", content.size())));
        }
        let suspect = self.failed.filter(|(of, index)| Some(*of) == stack && *index < block_count(size));
        let mut buffer = vec![0; block_len(size, 0)];
        for index in suspect.map(|(_, index)| index).into_iter().chain(blocks) {
            let block = buffer.get_mut(..block_len(size, index)).unwrap_or_default();
            let problem = match content.read_exact_at(block, index * BLOCK_BYTES as u64) {
                Err(error) if ours(&error) => return Err(error),
                Err(error) => Some(format!("block {index} cannot be read: {error}")),
                Ok(()) => toc.table.verify(index, block).err().map(|mismatch| mismatch.to_string()),
            };
            if problem.is_some() {
                self.failed = stack.map(|stack| (stack, index));
                return Ok(problem);
            }
            (self.moved)(block.len() as u64);
        }
        (self.passed, self.failed) = (info.position, None);
        Ok(None)
    }
}

/// Returns the finding for anything that is not a complete copy.
fn remains(disk: &Disk, found: Found) -> Option<Finding> {
    Some(match found {
        Found::Copy(_) => return None,
        Found::Damaged(copy, error) if disk.seg(copy).exists() => {
            let will = "quarantine the copy and, if the cluster refers to it, report it as corrupt";
            Finding::bad(What::Table, &disk.toc(copy), error, will)
        }
        Found::Damaged(copy, error) => {
            let will = "remove it, because its data file is also missing, and report the copy as missing if the \
                        cluster refers to it";
            Finding::bad(What::Table, &disk.toc(copy), error, will)
        }
        Found::Unreadable(copy, error) => {
            let will = "not start, and leave all copies unchanged";
            Finding::bad(What::Table, &disk.toc(copy), error, will)
        }
        Found::Unlisted(path, error) => {
            let will = "not start, and leave all copies unchanged";
            Finding::bad(What::Folder, &path, error, will)
        }
        Found::HalfQuarantined(copy) => {
            let problem = "its .toc file is already in quarantine";
            Finding::note(What::Quarantine, &disk.seg(copy), problem, "quarantine it too")
        }
        Found::Half(path) => Finding::note(What::Orphan, &path, "a copy that was never finished", "remove it"),
        Found::Hollow(path) => {
            let will = "remove it, and report the copy as missing if the cluster refers to it";
            Finding::bad(What::Copy, &path, "its data file is missing", will)
        }
        Found::Stranger(path) => {
            Finding::note(What::Orphan, &path, "not a file name that the node uses", "leave it alone")
        }
    })
}

/// Returns the quarantined copies, or an empty set if the directory is unreadable.
fn quarantined(disk: &Disk, report: &mut OnFinding<'_>) -> io::Result<BTreeSet<CopyId>> {
    match disk.quarantined() {
        Ok(aside) => return Ok(aside),
        Err(error) if ours(&error) => return Err(error),
        // The check of the data directory has already reported this.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            let will = "start, but stop as soon as it reads this directory";
            report(Finding::bad(What::Folder, &disk.quarantine_folder(), error, will));
        }
    }
    Ok(BTreeSet::new())
}

fn quarantine(disk: &Disk, known: &StoredState, aside: &BTreeSet<CopyId>, report: &mut OnFinding<'_>) {
    let listed = if aside.is_empty() { None } else { known.listed() };
    // The same rule as in the collector.
    let has_former = disk.has_former().unwrap_or(true);
    for copy in aside {
        let will = match &listed {
            None => UNKNOWN,
            Some(listed) if listed.contains(copy) => fate(Standing::Lost),
            Some(_) if has_former => "keep it: it may be the last trace of a former cluster's version",
            Some(_) => "remove it: the cluster no longer lists it",
        };
        let [seg, toc] = ["seg", "toc"].map(|part| disk.quarantine_folder().join(format!("{copy}.{part}")));
        let path = if seg.exists() || !toc.exists() { seg } else { toc };
        report(Finding::note(What::Quarantine, &path, "a copy that failed verification is in quarantine", will));
    }
}

fn missing(disk: &Disk, copy: CopyId, aside: &BTreeSet<CopyId>) -> Finding {
    // A partly quarantined copy counts as quarantined, because the node completes the move first.
    let (problem, will) = match aside.contains(&copy) {
        true => ("the cluster refers to this copy, but it is in quarantine", "report the copy as corrupt"),
        false => ("the cluster refers to this copy, but it does not exist", "report the copy as missing"),
    };
    Finding::bad(What::Copy, &disk.seg(copy), problem, will)
}
