//! Changes a hidden file beside the state that each save updates.
//!
//! A change near its start is written in place, which costs one sync instead of two. That change is within one sector, so
//! a power cut leaves the old or the new text.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use cairn_client_protocol::fault::FileFault;
use serde::Serialize;

use super::StatePath;

/// Size of the smallest unit that a disk writes atomically, in bytes.
pub(crate) const SECTOR_BYTES: usize = 512;

/// Works like [`StatePath::write_beside`], and returns the new text. If the file has the text `before`, its first
/// `in_place_bytes` may be overwritten.
pub(crate) fn rewrite(
    state: &StatePath,
    suffix: &str,
    before: Option<&[u8]>,
    value: &impl Serialize,
    in_place_bytes: usize,
) -> Result<Vec<u8>, FileFault> {
    let text = text_of(value)?;
    state.check_folder()?;
    let (start, rest) = text.split_at(text.len().min(in_place_bytes));
    let before = before.filter(|before| before.get(start.len()..) == Some(rest));
    if !before.is_some_and(|before| overwrite(&state.hidden(suffix), before, start).unwrap_or(false)) {
        state.write_beside(suffix, value)?;
    }
    Ok(text)
}

/// Returns the text of the file that has this value.
pub(crate) fn text_of(value: &impl Serialize) -> Result<Vec<u8>, FileFault> {
    let mut text = serde_json::to_vec(value).map_err(|error| FileFault::other(error.to_string()))?;
    text.push(b'\n');
    Ok(text)
}

/// Durably replaces the start of a file. Returns false unless the file has the text `before`.
fn overwrite(path: &Path, before: &[u8], start: &[u8]) -> io::Result<bool> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)?;
    let about = file.metadata()?;
    // A backup by hard links must keep its own text.
    if !about.is_file() || about.nlink() != 1 || about.len() != before.len() as u64 {
        return Ok(false);
    }
    let mut found = Vec::with_capacity(before.len());
    (&file).take(about.len()).read_to_end(&mut found)?;
    if found != before {
        return Ok(false);
    }
    file.write_all_at(start, 0)?;
    file.sync_data().map(|()| true)
}
