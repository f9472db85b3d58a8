//! The changes of an application's state since the version that it last saved or loaded.

use std::ops::Range;

use cairn_store::digest;
use cairn_store::disk::patch_file_header;
use cairn_store::id::RequestId;
use cairn_store::patch::{self, Edit};

use super::error::Error;
use super::value::Digest;

/// The changes since the newest version of a name, or since the [base](super::SaveOptions::base) of the save. Saving them costs as much as they have bytes, whatever the size of
/// the state. The result is an ordinary version, with the digest of its whole content.
///
/// ```no_run
/// # async fn example(client: cairn_client::Client) -> Result<(), cairn_client::Error> {
/// use cairn_client::{Patch, Source};
///
/// let first = client.save("jobs/one", Source::bytes(vec![0; 1 << 30])).await?;
/// let patch = Patch::new(first.digest(), first.size()).write(4096, "a new page");
/// let second = client.save("jobs/one", Source::patch(patch)).await?;
/// # Ok(()) }
/// ```
///
/// The ranges must ascend, must not overlap, and must end within the size; there can be 1,048,576 of them. Otherwise the
/// save fails with [`ErrorKind::Invalid`](super::ErrorKind::Invalid). It fails with
/// [`ErrorKind::Conflict`](super::ErrorKind::Conflict) if the newest version has another digest, or if the cluster's
/// upgrade to release 0.3.0 is not finished. Save the whole state in that case.
#[derive(Clone)]
#[must_use]
pub struct Patch {
    parent: Digest,
    size: u64,
    edits: Vec<Edit>,
    data: Vec<u8>,
}

impl Patch {
    /// Starts a patch of the version with the digest `parent`. The new version has `size` bytes: the parent is cut to
    /// that size, or extended with zeros.
    pub fn new(parent: Digest, size: u64) -> Self {
        Self { parent, size, edits: Vec::new(), data: Vec::new() }
    }

    /// Overwrites the bytes from `offset` on.
    pub fn write(mut self, offset: u64, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        self.data.extend_from_slice(bytes);
        self.edit(Edit::data(offset..offset.saturating_add(bytes.len() as u64)))
    }

    /// Turns a range into zeros, which take no space and are not sent.
    pub fn zero(self, bytes: Range<u64>) -> Self {
        self.edit(Edit::hole(bytes))
    }

    fn edit(mut self, edit: Edit) -> Self {
        self.edits.extend(Some(edit).filter(|edit| edit.bytes.start != edit.bytes.end));
        self
    }

    /// Returns the id under which this patch is saved. Another patch with the same request id is another request.
    pub(super) fn id_for(&self, request: RequestId) -> RequestId {
        let Self { parent, size, edits, data } = self;
        let request = request.step(&format!("patch {parent} {size} {}", digest::Digest::of(data)));
        edits.iter().fold(request, |id, Edit { bytes, is_hole }| id.step(&format!("{bytes:?} {is_hole}")))
    }

    /// Returns the header and the data of the patch file, and the parent's digest.
    pub(super) fn into_inner(self) -> Result<(Vec<u8>, Vec<u8>, digest::Digest), Error> {
        let invalid = |why: String| {
            Error::invalid(format!("the patch is invalid: {why}"), "pass ascending ranges within the size")
        };
        let patch = patch::Patch::checked(self.size, self.edits).map_err(|error| invalid(error.to_string()))?;
        let header = patch_file_header(&patch).map_err(|error| invalid(error.to_string()))?;
        Ok((header, self.data, self.parent.0))
    }
}

impl std::fmt::Debug for Patch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { parent, size, edits, .. } = self;
        f.debug_struct("Patch").field("parent", parent).field("size", size).field("ranges", &edits.len()).finish()
    }
}
