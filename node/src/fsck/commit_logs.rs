//! Reads the commit logs of a stopped node.

use cairn_store::commit_log::LOG_PART_BYTES;
use cairn_store::disk::{FoundLog, LogHeader};

use super::{Finding, OnFinding, What};
use crate::env::Disk;

pub(super) fn check(disk: &Disk, report: &mut OnFinding<'_>) {
    // The check of the copies reports a directory that cannot be read.
    for FoundLog { files, last, damage } in disk.find_logs(LOG_PART_BYTES).unwrap_or_default() {
        let path = disk.log_part(files.log, 0);
        if let Some(damage) = damage.filter(|_| last.is_some()) {
            report(Finding::bad(What::Copy, &path, damage, "let another keeper close the log"));
            continue;
        }
        match last {
            None => report(Finding::note(What::Orphan, &path, "an incomplete commit log", "remove it")),
            Some(LogHeader { base, position, .. }) if base.position < position => {
                if let Err(error) = disk.read_log(files, base.position + 1..=position) {
                    report(Finding::bad(What::Copy, &path, error, "let another keeper close the log"));
                }
            }
            Some(_) => {}
        }
    }
}
