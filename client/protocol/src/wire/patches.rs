//! The frames of transfers in which the receiver has an earlier version, and gets only a patch. They belong to level 4.
//!
//! ```text
//! push   owner ──PatchPush──► holder       pull   loader ──PatchPull──► holder
//!        owner ◄─PatchAnswer─ holder              loader ◄─PullAnswer─ holder
//!        owner ──Changes──► holder                loader ◄─Changes─ holder
//!        owner ◄─Ask…─ holder                     loader ──Ask…──► holder
//!        owner ◄─PushDone─ holder
//! ```
//!
//! The receiver names the digest of the version that it has. If the sender knows the changes since that version, it
//! sends their ranges. Otherwise it sends its block table, and the receiver finds the changed blocks itself. The
//! receiver then requests the data as in [`ranges`](super::ranges), or ends the transfer if it prefers the whole version.

use cairn_store::digest::Digest;
use cairn_store::disk::HOLES_MAX;
use cairn_store::id::{CopyId, RequestId, SegmentId};
use cairn_store::patch::Patch;
use cairn_store::segment::Version;
use cairn_store::time::LogTime;
use serde::{Deserialize, Serialize};

use super::ranges::{HoleList, RangePush};
use super::{Push, Refusal};

/// Maximum number of edits in a patch that travels. They fit into one frame, and so does the request for their data.
pub const EDITS_SENT_MAX: usize = HOLES_MAX;

/// The version that a save resembles: the segment's newest, or one that the client has named. A node without it uses the
/// newest earlier version of that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// Its segment.
    pub segment: SegmentId,
    /// Its number.
    pub version: Version,
}

impl Predecessor {
    /// Returns the version before that of a push.
    pub fn of(push: &Push) -> Self {
        Self { segment: push.segment, version: Version(push.version.0.saturating_sub(1)) }
    }
}

/// A [`RangePush`] whose holder takes the unchanged blocks from another version than the previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePushAfter(pub RangePush, pub Predecessor);

/// A [`Push`] that offers a patch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchPush {
    /// The copy to make.
    pub push: Push,
    /// The version to patch.
    pub predecessor: Predecessor,
    /// The digest of the whole version.
    pub digest: Digest,
    /// The sender's log time.
    pub time: LogTime,
    /// Whether a holder of 0.3.0 may write a note and postpone its compaction. Newer holders ignore it.
    #[serde(rename = "is_frequent")]
    pub allows_note: bool,
}

/// A [`PatchPush`] in one message. The client's [patch file](cairn_store::disk::read_patch_file) follows the frame. The
/// reply is a [`PushDone`](super::PushDone), with the refusal `Gone` if the holder cannot patch the parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmallPatchPush {
    /// The copy to make.
    pub offer: PatchPush,
    /// The digest of the version to patch.
    pub parent: Digest,
    /// The length of the patch file, in bytes.
    pub length: u64,
}

/// The digest of the version that the holder can patch. `None` if it needs the whole version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchAnswer(pub Result<Option<Digest>, Refusal>);

/// A request for the changes in a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchPull {
    /// The id of the client's request.
    pub request: RequestId,
    /// The copy's id.
    pub copy: CopyId,
    /// The digest of the version that the loader has.
    pub since: Digest,
}

/// The sender's knowledge of the changes since the receiver's version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changes {
    /// The patch.
    Known(Patch),
    /// The holes of the new version. Its block table follows the frame.
    Unknown(HoleList),
}

frames!(PatchPush = 32, PatchAnswer = 33, PatchPull = 34, Changes = 35, RangePushAfter = 39, SmallPatchPush = 40);
