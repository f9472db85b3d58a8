//! The commit logs of a stopped node, for an export or the recovery of a lost cluster.

use std::io;
use std::io::ErrorKind;
use std::sync::Arc;

use cairn_store::commit_log::CommitLog;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, TableBuilder, block_len};
use cairn_store::disk::{Allocation, CopyInfo, Found, FoundLog, Holes, LogHeader, Toc, read_patch_file};
use cairn_store::id::{CopyId, NodeId, RequestId, SegmentId};
use cairn_store::meta::apply::Position;
use cairn_store::meta::{Command, Entry, Fold, LogCommand, Stamp, State};
use cairn_store::patch::Patch;
use cairn_store::segment::{Receipt, Segment};
use cairn_store::time::WallTime;

use crate::env::{Disk, ReadAt};
use crate::storage::reading::Reading;
use crate::storage::tars::VerifiedCopy;

/// The bytes that a close of a log would commit. Reading verifies those that come from the base.
pub struct LoggedVersion {
    base: Box<dyn ReadAt>,
    /// The merged records, and their ranges.
    patch_file: Vec<u8>,
    patch: Patch,
    /// The offset of each edit's data in that file.
    offsets: Vec<u64>,
    /// The last record.
    last: LogHeader,
}

impl LoggedVersion {
    /// Opens the newest bytes of a segment. Returns `None` if the head in `state` is newer, or is as new and has a copy here.
    ///
    /// # Errors
    /// `NotFound` if an open log is not on this node, and `InvalidData` if the log or its base is damaged.
    pub fn open(disk: &Disk, found: &[FoundLog], state: &State, segment: SegmentId) -> io::Result<Option<Self>> {
        let own = found.iter().filter_map(|found| Some((found, found.last.filter(|last| last.segment == segment)?)));
        let journalled = disk.journalled()?;
        let mut copies = state.head_of(segment).into_iter().flat_map(|head| head.durable());
        let has_head =
            copies.any(|copy| journalled.contains(&copy.id) || disk.has_bytes(copy.id).is_ok_and(|has| has));
        let newer = own.clone().filter(|(_, last)| is_needed(state, last, has_head));
        let Some((found, last)) = newer.max_by_key(|(_, last)| last.base.version) else {
            return match state.open_log(segment).filter(|log| own.clone().all(|(found, _)| found.files.log != log.id))
            {
                Some(_) => Err(io::Error::new(ErrorKind::NotFound, "this node does not have that log")),
                None => Ok(None),
            };
        };
        Self::read(disk, found, last).map(Some)
    }

    /// Opens the bytes of the segment's newest log that has records beyond its closure, if there is one.
    ///
    /// # Errors
    /// `InvalidData` if the log or its base is damaged.
    pub fn open_surplus(disk: &Disk, found: &[FoundLog], segment: SegmentId) -> io::Result<Option<Self>> {
        let closures = disk.find_log_closures()?;
        let has_surplus = |last: &LogHeader| {
            last.segment == segment && closures.iter().any(|it| it.log == last.log && it.position < last.position)
        };
        let logs = found.iter().filter_map(|found| Some((found, found.last.filter(has_surplus)?)));
        logs.max_by_key(|(_, last)| last.base.version).map(|(found, last)| Self::read(disk, found, last)).transpose()
    }

    fn read(disk: &Disk, found: &FoundLog, last: LogHeader) -> io::Result<Self> {
        let patch_file = disk.read_log(found.files, last.base.position + 1..=last.position)?;
        let (patch, mut offset) = read_patch_file(&patch_file)?;
        let mut offsets = Vec::new();
        for edit in patch.edits() {
            offsets.push(offset);
            offset += if edit.is_hole { 0 } else { edit.length() };
        }
        Ok(Self { base: open_base(disk, &last)?, patch_file, patch, offsets, last })
    }

    /// Stores the bytes as a copy on `node`, and makes them the next version in `state`.
    ///
    /// # Errors
    /// The base is damaged, or the copy cannot be written.
    pub fn commit(
        &self,
        disk: &Disk,
        state: &mut State,
        node: NodeId,
        copy: CopyId,
        now: WallTime,
    ) -> io::Result<()> {
        let LogHeader { log, cluster, segment, position, .. } = self.last;
        let Segment { name, epoch, head, .. } =
            Segment::clone(state.segments.get(&segment).ok_or(ErrorKind::NotFound)?);
        let table = self.write(disk, copy).inspect_err(|_| drop(disk.discard(copy)))?;
        let (size, digest, until) = (table.size(), table.digest(), state.time);
        disk.publish(&Toc { cluster, node, copy, segment, name, version: head.next(), epoch, digest, table, until })?;

        let receipts = vec![Receipt { copy, node, until }];
        let fold = Fold {
            segment,
            log,
            request: RequestId(copy.0),
            node,
            after: head,
            position,
            closes: true,
            size,
            digest,
            receipts,
        };
        // This node is now the only keeper, whatever it had applied of the log's commands.
        let mut folded = state.clone();
        folded
            .logs
            .insert(segment, Arc::new(CommitLog { id: log, epoch, keepers: vec![node], position: 0, is_open: true }));
        let entry = Entry { stamp: Stamp::default(), at: now, command: Command::Log(LogCommand::Fold(fold)) };
        folded.apply(Position { term: 0, index: state.revision }, &entry).map_err(io::Error::other)?;
        *state = folded;
        Ok(())
    }

    fn write(&self, disk: &Disk, copy: CopyId) -> io::Result<BlockTable> {
        let size = self.size();
        let mut file = disk.create_copy(copy, size, Allocation::Known(Holes::default()))?;
        let mut table = TableBuilder::new(size);
        for at in (0..size).step_by(BLOCK_BYTES) {
            let mut block = vec![0; block_len(size - at, 0)];
            self.read_exact_at(&mut block, at)?;
            table.push(&block);
            file.append(&block)?;
        }
        file.sync()?;
        table.finish().ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }
}

impl ReadAt for LoggedVersion {
    fn size(&self) -> u64 {
        self.patch.size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.size() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let in_base = usize::try_from(self.base.size().saturating_sub(offset)).unwrap_or(usize::MAX);
        let (old, grown) = buffer.split_at_mut(in_base.min(buffer.len()));
        if !old.is_empty() {
            self.base.read_exact_at(old, offset)?;
        }
        grown.fill(0);
        let first = self.patch.edits().partition_point(|edit| edit.bytes.end <= offset);
        let Some((edit, start)) = self.patch.edits().get(first).zip(self.offsets.get(first)) else { return Ok(()) };
        let skipped = if edit.is_hole { 0 } else { offset.saturating_sub(edit.bytes.start) };
        let data = usize::try_from(start + skipped).ok().and_then(|start| self.patch_file.get(start..));
        data.and_then(|mut data| self.patch.apply(offset, buffer, &mut data))
            .ok_or_else(|| ErrorKind::InvalidData.into())
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&std::fs::File> {
        None
    }
}

/// Returns whether the log with this last record has bytes that a node would otherwise lack.
fn is_needed(state: &State, last: &LogHeader, has_head: bool) -> bool {
    let is_newer = match state.logs.get(&last.segment).filter(|log| log.id == last.log) {
        Some(log) => log.is_open && last.position > log.position || !has_head && state.needs_records(last.segment),
        // A keeper confirms records before it has applied the opening of their log.
        None => state.segments.get(&last.segment).is_some_and(|segment| segment.head <= last.base.version),
    };
    is_newer && last.position > last.base.position
}

fn open_base(disk: &Disk, LogHeader { segment, base, .. }: &LogHeader) -> io::Result<Box<dyn ReadAt>> {
    let is_base = |info: &CopyInfo| (info.segment, info.digest) == (*segment, base.digest);
    let mut opened: Option<Box<dyn ReadAt>> = None;
    disk.read_journal(|small| {
        if is_base(&small.toc.info()) {
            opened = Some(Box::new(small));
        }
    })?;
    disk.survey(&mut |found| {
        if let Found::Copy(info) = found
            && opened.is_none()
            && is_base(&info)
        {
            opened = Some(Box::new(VerifiedCopy::new(Reading::open(disk, info.copy)?.copy)));
        }
        Ok(())
    })?;
    opened.ok_or_else(|| {
        io::Error::new(ErrorKind::InvalidData, format!("its base, version {}, is missing", base.version))
    })
}
