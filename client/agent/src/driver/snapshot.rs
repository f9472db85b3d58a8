//! Checks the output of the snapshot command before it is saved.

use cairn_client_protocol::api::SegmentDetail;
use cairn_client_protocol::fault::FileFault;
use cairn_store::segment::Kind;

use crate::host::StagedState;

/// Refuses a snapshot of another kind than the segment, and an empty one in place of a version with content.
pub(super) fn check_snapshot(
    shown: &SegmentDetail,
    staged: &impl StagedState,
    is_empty: bool,
) -> Result<(), FileFault> {
    let noun = |kind| if kind == Kind::Tree { "directory" } else { "file" };
    let (name, wanted) = (&shown.summary.name, noun(shown.summary.kind));
    if staged.kind() != shown.summary.kind {
        let message = format!("the --snapshot command wrote a {}, but {name} holds a {wanted}", noun(staged.kind()));
        let hint = format!("make it write a {wanted} to CAIRN_SNAPSHOT, from which the application can start");
        return Err(FileFault::other(message).hint(hint));
    }
    match shown.summary.head.zip(shown.summary.size) {
        Some((head, size)) if is_empty && size > staged.size() => {
            let message =
                format!("the --snapshot command wrote an empty {wanted}, but version {head} has {size} bytes");
            Err(FileFault::other(message).hint("make it exit with an error if it cannot take the snapshot"))
        }
        _ => Ok(()),
    }
}
