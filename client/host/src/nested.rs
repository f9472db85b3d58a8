//! Agents whose states lie inside each other.
//!
//! That works until the outer agent replaces its directory, which would take the state away from a running command.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use cairn_client_files::tree::{Selection, walk_selected};
use cairn_client_guard::lock::Lock;
use cairn_client_protocol::fault::FileFault;
use rustix::fs::FileType;

use crate::state::LOCK_SUFFIX;

/// Checks that no running agent has its state inside the directory `outer`.
pub(super) fn check_replaceable(outer: &Path) -> Result<(), FileFault> {
    let mut inner = None;
    // A state that cannot be walked is a file, or fails its replacement with a better error.
    let _ = walk_selected(outer, &Selection::default(), &mut |found| {
        let is_held = || found.kind() == FileType::RegularFile && Lock::is_held(&outer.join(found.relative()));
        inner = state_of(found.relative()).filter(|_| is_held());
        if inner.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let Some(inner) = inner else { return Ok(()) };
    let message = format!("cannot replace {}: another agent is using {} inside it", outer.display(), inner.display());
    Err(FileFault::other(message).hint("stop that agent, and move its state out of this directory"))
}

/// Returns the state that a lock file belongs to, or `None` for any other name.
fn state_of(lock: &Path) -> Option<PathBuf> {
    let name = lock.file_name()?.to_string_lossy();
    Some(lock.with_file_name(name.strip_prefix('.')?.strip_suffix(LOCK_SUFFIX)?))
}
