//! Checks the paths that a configuration names.

use std::path::Path;

use cairn_client_protocol::input::path;

use super::{ConfigError, Values};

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
