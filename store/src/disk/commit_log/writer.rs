//! Appends the records of a commit log, and recycles its parts.

use std::io;
use std::io::ErrorKind;

use super::{LogFiles, LogHeader, PARTS_MAX};
use crate::commit_log::{LOG_BYTES_MAX, LogBase};
use crate::disk::layout::at;
use crate::disk::{AlignedBuffer, Disk, Overwriter, decode_patch_file};
use crate::patch::EDITS_MAX;

/// Maximum number of edits in all parts. A merge at most doubles them, so every fold is a valid patch.
const LOG_EDITS_MAX: usize = EDITS_MAX / 2;

/// The end of a log. After an error, nothing more may be appended.
pub struct LogWriter {
    /// The header of the last durable record.
    last: LogHeader,
    /// Minimum size of a part, in bytes.
    part_bytes: usize,
    parts: Vec<Part>,
    /// The number and the file of the part that is being filled.
    current: Option<(usize, Box<dyn Overwriter>)>,
}

#[derive(Clone, Copy, Default)]
struct Part {
    size: usize,
    /// The bytes that were written since it was last recycled.
    filled: usize,
    edits: usize,
    last_position: u64,
}

impl LogWriter {
    /// Durably creates an empty log. `first` has the position 0. Fails like [`LogWriter::append`].
    pub fn create(disk: &Disk, first: LogHeader, part_bytes: usize, spare: u64) -> io::Result<Self> {
        let mut writer = Self { last: first, part_bytes, parts: Vec::new(), current: None };
        writer.write(disk, first, &[], 0, spare).map(|()| writer)
    }

    /// Durably appends the next record. From then on, the records that `base` contains may be overwritten.
    ///
    /// # Errors
    /// `InvalidData` for an invalid patch. `StorageFull` if the log has reached a limit, or if its fold would leave fewer
    /// than `spare` bytes free.
    pub fn append(&mut self, disk: &Disk, patch_file: &[u8], base: LogBase, spare: u64) -> io::Result<()> {
        // A change of the size counts as an edit.
        let edits = decode_patch_file(patch_file)?.patch.edits().len() + 1;
        if self.parts.iter().map(|part| part.edits).sum::<usize>() + edits > LOG_EDITS_MAX {
            return Err(full(format!("the commit log has reached its limit of {LOG_EDITS_MAX} ranges")));
        }
        self.write(disk, LogHeader { position: self.last.position + 1, base, ..self.last }, patch_file, edits, spare)
    }

    /// Returns the header of the last record.
    pub fn last(&self) -> LogHeader {
        self.last
    }

    /// Returns the files.
    pub fn files(&self) -> LogFiles {
        LogFiles { log: self.last.log, parts: self.parts.len() }
    }

    /// Returns the size of the records after `position`, rounded up to parts, in bytes.
    pub fn bytes_after(&self, position: u64) -> u64 {
        self.parts.iter().filter(|part| part.last_position > position).map(|part| part.filled as u64).sum()
    }

    fn write(
        &mut self,
        disk: &Disk,
        header: LogHeader,
        patch_file: &[u8],
        edits: usize,
        spare: u64,
    ) -> io::Result<()> {
        let pages = header.encode(patch_file)?;
        let fits = |number: usize| self.parts.get(number).is_some_and(|part| part.filled + pages.len() <= part.size);
        let (number, mut file) = match self.current.take().filter(|(number, _)| fits(*number)) {
            Some(current) => current,
            None => self.next_part(disk, pages.len(), spare)?,
        };
        let part = self.parts.get_mut(number).ok_or(ErrorKind::NotFound)?;
        file.write_durably(&pages, part.filled as u64)
            .map_err(|error| at(&disk.log_part(header.log, number))(error))?;
        part.filled += pages.len();
        part.edits += edits;
        part.last_position = header.position;
        self.last = header;
        self.current = Some((number, file));
        Ok(())
    }

    /// Opens an empty part with room for `length` bytes.
    fn next_part(&mut self, disk: &Disk, length: usize, spare: u64) -> io::Result<(usize, Box<dyn Overwriter>)> {
        let LogHeader { log, base, position, .. } = self.last;
        let size = length.next_multiple_of(self.part_bytes);
        // The new records take space here, and again in their fold.
        if disk.space()?.free < spare.saturating_add(self.bytes_after(base.position) + 2 * size as u64) {
            return Err(full("no space is left for the commit log".into()));
        }
        // The last record names the base, so it must survive a torn write of the next one.
        let is_free = |part: &Part| part.last_position <= base.position && part.last_position < position;
        let free = self.parts.iter_mut().enumerate().filter(|(_, part)| is_free(part) && part.size >= length);
        let number = match free.min_by_key(|(_, part)| part.size) {
            Some((number, part)) => {
                *part = Part { size: part.size, ..Part::default() };
                number
            }
            None => self.add_part(disk, size)?,
        };
        let path = disk.log_part(log, number);
        Ok((number, disk.files.overwrite(&path).map_err(at(&path))?))
    }

    fn add_part(&mut self, disk: &Disk, size: usize) -> io::Result<usize> {
        let number = self.parts.len();
        let total = size + self.parts.iter().map(|part| part.size).sum::<usize>();
        if total as u64 > LOG_BYTES_MAX || number >= PARTS_MAX {
            return Err(full(format!(
                "the commit log has reached its limit of {LOG_BYTES_MAX} bytes or {PARTS_MAX} files"
            )));
        }
        let path = disk.log_part(self.last.log, number);
        let fill = || {
            drop(disk.files.appender(&path)?);
            disk.files.overwrite(&path)?.write_durably(&AlignedBuffer::new(size), 0)
        };
        fill().map_err(at(&path))?;
        disk.sync_folder(&disk.segments())?;
        self.parts.push(Part { size, ..Part::default() });
        Ok(number)
    }
}

fn full(message: String) -> io::Error {
    io::Error::new(ErrorKind::StorageFull, message)
}
