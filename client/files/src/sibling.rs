//! The names of the files that Cairn keeps beside a user's path, such as `state.replaced` or `.state.cairn`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Longest file name on Linux, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Number of characters that remain of a name that is too long. Each has up to four bytes.
const KEPT_CHARACTERS: usize = 40;

/// Returns `path` with `prefix` and `suffix` around its file name. If that is too long for a file, the name is
/// shortened to its start and a hash.
pub fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    sibling_with_room(path, prefix, suffix, 0)
}

/// Works like [`sibling`], but leaves room for a further suffix of `room` bytes.
pub(super) fn sibling_with_room(path: &Path, prefix: &str, suffix: &str, room: usize) -> PathBuf {
    let own = path.file_name().unwrap_or_default();
    let mut name = OsString::from(prefix);
    if prefix.len() + own.len() + suffix.len() + room <= NAME_BYTES_MAX {
        name.push(own);
    } else {
        let hash = blake3::hash(own.as_encoded_bytes()).to_hex();
        name.push(format!("{:.KEPT_CHARACTERS$}-{:.16}", own.to_string_lossy(), hash.as_str()));
    }
    name.push(suffix);
    path.with_file_name(name)
}
