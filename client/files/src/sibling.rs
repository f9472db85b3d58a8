//! The names of the files that Cairn keeps beside a user's path, such as `state.replaced` or `.state.cairn`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::annex::{self, ANNEX};

/// Longest file name on Linux, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Number of characters that remain of a name that is too long. Each has up to four bytes.
const KEPT_CHARACTERS: usize = 40;

/// Returns `path` with `prefix` and `suffix` around its file name. If that is too long for a file, the name is
/// shortened to its start and a hash. The result is in the annex of `path`, if that has one.
pub fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    sibling_with_room(path, prefix, suffix, 0)
}

/// Works like [`sibling`], but leaves room for a further suffix of `room` bytes.
pub(super) fn sibling_with_room(path: &Path, prefix: &str, suffix: &str, room: usize) -> PathBuf {
    let name = name_of(path, prefix, suffix, room);
    annex::of(path).map_or_else(|| path.with_file_name(&name), |annex| annex.join(&name))
}

/// Returns both places that a sibling may have: in the parent of `path`, and in its annex.
pub fn places(path: &Path, prefix: &str, suffix: &str) -> [PathBuf; 2] {
    let name = name_of(path, prefix, suffix, 0);
    [path.with_file_name(&name), path.join(ANNEX).join(&name)]
}

fn name_of(path: &Path, prefix: &str, suffix: &str, room: usize) -> OsString {
    let own = path.file_name().unwrap_or_default();
    let mut name = OsString::from(prefix);
    if prefix.len() + own.len() + suffix.len() + room <= NAME_BYTES_MAX {
        name.push(own);
    } else {
        let hash = blake3::hash(own.as_encoded_bytes()).to_hex();
        name.push(format!("{:.KEPT_CHARACTERS$}-{:.16}", own.to_string_lossy(), hash.as_str()));
    }
    name.push(suffix);
    name
}
