//! Reading the configuration file, and checking the paths that it names.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use cairn_client_protocol::input::{path, text};

use super::{ConfigError, Values};

/// Maximum size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Reads the text of a configuration file.
///
/// # Errors
/// The file cannot be read, is too large, or is not a text.
#[allow(clippy::disallowed_methods, reason = "the configuration is read before there is an `Env`")]
pub fn read_text(file: &Path) -> io::Result<String> {
    let opened = File::open(file)?;
    let mut bytes = Vec::new();
    (&opened).take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        // A pipe or a device has no size.
        let size = Some(opened.metadata()?.len()).filter(|size| *size > FILE_BYTES_MAX);
        let size = size.map(|size| format!("{size} bytes, ")).unwrap_or_default();
        return Err(io::Error::other(format!("it has {size}more than the limit of {FILE_BYTES_MAX} bytes")));
    }
    text::decode(&bytes).ok_or_else(|| io::Error::other("it is not a text in UTF-8"))
}

/// Returns a warning for each path with a `~`, a variable or quotes. They are taken literally, because an expansion
/// would differ between the user who sets a node up and the user who runs it.
pub(super) fn path_warnings(values: &Values, file: &Path, dir: &Path) -> Result<Vec<String>, ConfigError> {
    let beside = file.parent().unwrap_or(Path::new(""));
    let keys = [
        ("node.dir", "", beside),
        ("cluster.secret_file", "", beside),
        ("listen.unix", "", dir),
        ("global.url", "file://", beside),
    ];
    let mut warnings = Vec::new();
    for (key, scheme, base) in keys {
        let value = values.text(key)?;
        let Some(start) = value.strip_prefix(scheme).map(Path::new).and_then(path::unexpanded) else { continue };
        let literal = base.join(start);
        let literal = std::path::absolute(&literal).unwrap_or(literal);
        warnings.push(format!("{key}: \"{value}\" is not expanded, so it refers to {}", literal.display()));
    }
    Ok(warnings)
}
