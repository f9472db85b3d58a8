//! Paths with a `~` or a variable that no shell has expanded, as in `--out=~/db` or in a unit file.
//!
//! Such a component is taken literally. That causes a warning, unless it follows `./`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Replaces a leading `~/` by the home directory, unless a file named `~` exists. A lone `~` stays too, because a load
/// would replace the home directory.
pub fn expand(mut path: PathBuf) -> PathBuf {
    if let Some(rest) = path.as_os_str().as_bytes().strip_prefix(b"~/")
        && path.file_name().is_some_and(|name| name != "~")
        && !exists(Path::new("~"))
        && let Some(home) = std::env::home_dir().filter(|home| home.is_absolute())
    {
        path = OsStr::from_bytes(&[home.as_os_str().as_bytes(), rest].join(&b'/')).into();
    }
    path
}

/// Returns a warning if a shell would have expanded a part of `path`.
pub fn warning(path: &Path) -> Option<String> {
    unexpanded(path).map(|start| format!("{} is taken literally; {}", path.display(), advice(start)))
}

/// Returns `path` up to the last component that a shell would have expanded.
pub fn unexpanded(path: &Path) -> Option<&Path> {
    let bytes = path.as_os_str().as_bytes();
    let mut found = None;
    let mut start = 0;
    let mut is_literal = false;
    for component in bytes.split(|byte| *byte == b'/') {
        let end = start + component.len();
        // A file such as `~draft.txt` names no user.
        let is_home = start == 0 && (component == b"~" || component.starts_with(b"~") && end < bytes.len());
        // Docker's `--env-file` passes quotes on, which would make an absolute path relative.
        let is_quote = start == 0 && end < bytes.len() && starts_with_quote(bytes) && bytes.first() == bytes.last();
        if is_home || is_quote || !is_literal && has_variable(&String::from_utf8_lossy(component)) {
            found = bytes.get(..end);
        }
        is_literal = component == b".";
        start = end + 1;
    }
    found.map(|start| Path::new(OsStr::from_bytes(start)))
}

/// Returns how to correct the result of [`unexpanded`].
pub fn advice(start: &Path) -> String {
    if starts_with_quote(start.as_os_str().as_bytes()) {
        return "the quotes are part of the path: remove them".into();
    }
    let name = start.file_name().unwrap_or_default().display();
    format!("{name} is not expanded here: write the full path, or ./{name} for a file with that name")
}

/// Returns whether `path` exists, or is hidden from this user.
fn exists(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

fn starts_with_quote(path: &[u8]) -> bool {
    matches!(path.first(), Some(b'"' | b'\''))
}

/// Finds `${name}`, `$(name)` and `$NAME`, but not the `$` in a file name such as `Outer$Inner.class`.
pub(super) fn has_variable(component: &str) -> bool {
    let pieces = || component.split('$');
    pieces().zip(pieces().skip(1)).any(|(before, after)| {
        let name = after.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        let is_upper = name.starts_with(char::is_uppercase) && !name.contains(char::is_lowercase);
        after.starts_with(['{', '(']) || is_upper && !before.ends_with(char::is_alphanumeric)
    })
}
