//! Chooses the place of an agent's own files: the parent of the state, or its annex.
//!
//! One state must never have files in both. Two agents would each find their lock free, and each mark would be stale.

use std::path::{Path, PathBuf};

use cairn_client_files::annex::{self, ANNEX};
use cairn_client_files::synced::{MARK_SUFFIX, VOLATILE_SUFFIX};
use cairn_client_files::torn::TORN_SUFFIX;
use cairn_client_files::{folder_of, sibling};
use cairn_client_protocol::fault::{Fault, FileFault};

/// The end of the name of the hidden file that an agent locks beside its state.
pub(crate) const LOCK_SUFFIX: &str = ".agent";

/// Creates the annex of `path` if it needs one, and returns whether it does.
pub(super) fn prepare(path: &Path) -> Result<bool, Fault> {
    let suffixes = [MARK_SUFFIX, LOCK_SUFFIX, TORN_SUFFIX, VOLATILE_SUFFIX];
    let places = suffixes.map(|suffix| sibling::places(path, ".", suffix));
    let exists = |file: &&PathBuf| file.symlink_metadata().is_ok();
    let in_parent = places.iter().map(|[in_parent, _]| in_parent).find(exists);
    let in_annex = places.iter().map(|[_, in_annex]| in_annex).find(exists);
    let (parent, inside) = (folder_of(path).display(), path.join(ANNEX));
    if annex::is_needed(path) {
        if let Some(file) = in_parent {
            let message =
                format!("{} is from an earlier agent, and this user may not write {parent}", file.display());
            let hint = format!("stop that agent, and move its hidden files into {} for this user", inside.display());
            return Err(Fault::invalid(message, hint));
        }
        annex::create(path).map_err(|error| FileFault::new("create", &inside, &error))?;
        return Ok(true);
    }
    // The program could have made the files in there, so they count only if no agent has ever run beside it.
    if let Some(file) = in_annex.filter(|_| in_parent.is_none()) {
        let message = format!("{} is from an agent that could not write {parent}", file.display());
        let hint =
            format!("run as that user, or stop that agent and move all files in {} to {parent}", inside.display());
        return Err(Fault::invalid(message, hint));
    }
    Ok(false)
}
