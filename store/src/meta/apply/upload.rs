//! The background upload of a large version, which may take longer than retention would keep the version.

use crate::archive::{UPLOAD_PAUSE, UPLOAD_TTL, Upload};
use crate::id::{NodeId, SegmentId};
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::State;
use crate::segment::Version;

/// A segment rests this many times as long as its upload took, so that uploads take a tenth of the time.
const REST_FACTOR: u32 = 9;

impl State {
    /// Records or renews the upload of a version. It replaces any other upload of the segment.
    pub(super) fn uploading(&mut self, id: SegmentId, version: Version, node: NodeId, is_renewal: bool) -> Reply {
        let segment = self.segment(id)?;
        let version = if version == Version::NONE { segment.head } else { version };
        segment.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
        self.member(node)?;
        let since = match self.upload_of(id).filter(|_| is_renewal) {
            Some(Upload::Running { version: same, node: by, since, .. }) if (same, by) == (version, node) => since,
            _ => self.time,
        };
        self.uploads.insert(id, Upload::Running { version, node, since, until: self.time.after(UPLOAD_TTL) });
        Ok(Outcome::Done)
    }

    /// Deletes the record of a segment's upload, and releases its version.
    pub(super) fn forget_upload(&mut self, id: SegmentId) -> Reply {
        self.uploads.remove(&id);
        self.retain_better(id)
    }

    /// Starts the segment's rest, if the upload of this version was recorded.
    pub(super) fn end_upload(&mut self, id: SegmentId, uploaded: Version) {
        if let Some(Upload::Running { version, since, .. }) = self.upload_of(id)
            && version == uploaded
        {
            let took = std::time::Duration::from_millis(self.time.0.saturating_sub(since.0));
            self.uploads.insert(id, Upload::Resting { until: self.time.after(took.saturating_mul(REST_FACTOR)) });
        }
    }

    /// Returns a segment's running upload or its rest, unless that has expired.
    pub fn upload_of(&self, id: SegmentId) -> Option<Upload> {
        let is_current = |(Upload::Running { until, .. } | Upload::Resting { until }): &Upload| *until > self.time;
        self.uploads.get(&id).copied().filter(is_current)
    }

    /// Returns a segment's version whose upload runs or will be retried, if its only repair is to retire a surplus
    /// copy. That repair waits, because the uploader may have fetched the copy, and would fetch it again.
    pub fn surplus_in_upload(&self, id: SegmentId) -> Option<(SegmentId, Version)> {
        let Upload::Running { version, until, .. } = *self.uploads.get(&id)? else { return None };
        let record = self.version(id, version)?;
        let is_pending = until.after(UPLOAD_PAUSE) > self.time && !self.is_archived(id, version);
        let copies = record.copies.len();
        (is_pending && copies == record.copies_wanted() + 1 && self.live_copies(record) == copies)
            .then_some((id, version))
    }

    /// Returns the version that retention keeps for its upload.
    pub(super) fn version_in_upload(&self, id: SegmentId) -> Option<Version> {
        match self.upload_of(id)? {
            Upload::Running { version, .. } => Some(version),
            Upload::Resting { .. } => None,
        }
    }
}
