//! Reads commit logs. A missing or damaged record is an error, and never the end of a log (R25).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::ErrorKind;
use std::ops::RangeInclusive;

use super::format::decode_header;
use super::{LOG_RECORD_KIND, LogFiles, LogHeader, PART, PARTS_MAX, log_records};
use crate::commit_log::LOG_BYTES_MAX;
use crate::disk::layout::at;
use crate::disk::{Disk, decode_patch_file, encode_patch_file, is_unreadable};
use crate::id::CommitLogId;
use crate::patch::{PAGE_BYTES, merge};

/// A log that an earlier process has left.
#[derive(Clone, Copy, Debug)]
pub struct FoundLog {
    /// Its files.
    pub files: LogFiles,
    /// Its last intact record. `None` if that is unknown, because a part is missing or unreadable.
    pub last: Option<LogHeader>,
    /// The evidence that it has lost records. `last` may then be too early.
    pub damage: Option<LogDamage>,
}

/// A change of a log's files that no power failure can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogDamage {
    /// A part that had been allocated in full has another size.
    #[error("part {number} of the commit log was cut off at {bytes} bytes")]
    Truncated {
        /// The number of the part.
        number: usize,
        /// Its size.
        bytes: usize,
    },
    /// This record is between the base and the last record, and is not intact.
    #[error("record {0} of the commit log is missing or damaged")]
    Gap(u64),
}

impl Disk {
    /// Finds and reads all logs, whose parts were allocated in units of `part_bytes`. There must be no writer.
    pub fn find_logs(&self, part_bytes: usize) -> io::Result<Vec<FoundLog>> {
        let folder = self.segments();
        let mut counts = BTreeMap::new();
        for name in self.files.list(&folder).map_err(at(&folder))? {
            if let Some((log, number)) = name.map_err(at(&folder))?.to_str().and_then(parse_name) {
                let count = counts.entry(log).or_insert(0);
                *count = (number + 1).max(*count);
            }
        }
        let found = counts.into_iter().map(|(log, parts)| {
            let files = LogFiles { log, parts };
            match self.examine_log(files, part_bytes) {
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    Ok(FoundLog { files, last: None, damage: None })
                }
                found => found,
            }
        });
        found.collect()
    }

    fn examine_log(&self, files: LogFiles, part_bytes: usize) -> io::Result<FoundLog> {
        let LogFiles { log, parts } = files;
        let mut last = None;
        let mut truncated = None;
        let mut positions = BTreeSet::new();
        for number in 0..parts {
            let part = self.read_log_part(log, number, LOG_BYTES_MAX)?;
            let headers: Vec<LogHeader> = log_records(log, &part).into_iter().map(|(header, _)| header).collect();
            // A power failure can interrupt only the allocation of the newest part, before its first record.
            let was_allocated = number + 1 < parts || !headers.is_empty() || part.starts_with(&LOG_RECORD_KIND.tag);
            if was_allocated && (part.is_empty() || !part.len().is_multiple_of(part_bytes)) {
                truncated.get_or_insert(LogDamage::Truncated { number, bytes: part.len() });
            }
            positions.extend(headers.iter().map(|header| header.position));
            last = headers.into_iter().chain(last).max_by_key(|header| header.position);
        }
        let mut needed = last.iter().flat_map(|last| last.base.position + 1..=last.position);
        let gap = needed.find(|position| !positions.contains(position)).map(LogDamage::Gap);
        Ok(FoundLog { files, last, damage: truncated.or(gap) })
    }

    /// Returns the patch file that has the effect of these records, of which there is at least one. A writer may append
    /// meanwhile. Fails with `InvalidData` if one of them is missing or damaged.
    pub fn read_log(&self, files: LogFiles, positions: RangeInclusive<u64>) -> io::Result<Vec<u8>> {
        let numbers = self.parts_with(files, &positions)?;
        let parts = numbers.into_iter().map(|number| self.read_log_part(files.log, number, LOG_BYTES_MAX));
        let parts: Vec<Vec<u8>> = parts.collect::<io::Result<_>>()?;
        let records = parts.iter().flat_map(|part| log_records(files.log, part));
        let records: BTreeMap<u64, &[u8]> =
            records.map(|(header, patch_file)| (header.position, patch_file)).collect();
        let patches = positions.map(|position| {
            let missing = || damaged(LogDamage::Gap(position));
            decode_patch_file(records.get(&position).ok_or_else(missing)?)
        });
        let patches: Vec<_> = patches.collect::<io::Result<_>>()?;
        encode_patch_file(&merge(&patches).map_err(damaged)?)
    }

    /// Returns the parts that may have one of these records, judging by their first pages.
    fn parts_with(
        &self,
        LogFiles { log, parts }: LogFiles,
        positions: &RangeInclusive<u64>,
    ) -> io::Result<Vec<usize>> {
        let first_of = |number| {
            let page = self.read_log_part(log, number, PAGE_BYTES as u64)?;
            Ok(decode_header(log, &page).map(|(header, ..)| header.position))
        };
        let firsts: Vec<Option<u64>> = (0..parts).map(first_of).collect::<io::Result<_>>()?;
        let lowest = firsts.iter().flatten().copied().filter(|first| first <= positions.start()).max().unwrap_or(0);
        let may_have = |first: &Option<u64>| first.is_none_or(|first| (lowest..=*positions.end()).contains(&first));
        Ok((0..).zip(firsts).filter(|(_, first)| may_have(first)).map(|(number, _)| number).collect())
    }

    fn read_log_part(&self, log: CommitLogId, number: usize, bytes_max: u64) -> io::Result<Vec<u8>> {
        let path = self.log_part(log, number);
        let read = || {
            let file = self.files.open(&path)?;
            let mut bytes = vec![0; usize::try_from(file.size().min(bytes_max)).map_err(damaged)?];
            file.read_exact_at(&mut bytes, 0)?;
            // Cached pages would slow the direct writes, and could outlive one.
            file.forget_cached();
            Ok(bytes)
        };
        read().map_err(|error: io::Error| {
            let is_lost = error.kind() == ErrorKind::NotFound || is_unreadable(&error);
            at(&path)(if is_lost { damaged(error) } else { error })
        })
    }
}

fn parse_name(name: &str) -> Option<(CommitLogId, usize)> {
    let (log, number) = name.strip_suffix(PART)?.strip_suffix('.')?.split_once('.')?;
    Some((log.parse().ok()?, number.parse().ok().filter(|number| *number < PARTS_MAX)?))
}

fn damaged(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
