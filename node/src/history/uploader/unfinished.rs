//! Keeps the version of a large upload until the upload has finished, although later saves replace that version.
//!
//! Retention keeps one such version of each segment (R7), also through a restart. An open copy covers the others.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::history::Uploading;
use cairn_node_history::{Drafts, Lane, Sending};
use cairn_store::level::Level;
use cairn_store::meta::{Command, State};
use cairn_store::segment::{Segment, Version};

use super::Uploader;
use crate::env::PART_BYTES;
use crate::history::source::Source;
use crate::support::jobs::Meter;

/// Interval at which a waiting request gets the progress of the upload.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Uploader {
    pub(super) async fn drafts(&self) -> &Arc<Drafts> {
        self.drafts.get_or_init(async || self.node.drafts_of(self.segment).await.into()).await
    }

    /// Returns the progress of the upload of a new version, or else of a base.
    pub(crate) fn uploading(&self) -> Option<Uploading> {
        let shown = |lane| {
            let Sending { key, version, done, total } = self.drafts.get()?.sending(lane)?;
            // A part takes minutes on a slow line.
            let done = total.min(done + self.node.setup.objects.in_flight(&key));
            Some(Uploading { version, done, total, is_compaction: lane != Lane::Append })
        };
        [Lane::Append, Lane::Rebase, Lane::Pin].into_iter().find_map(shown)
    }

    /// Returns the version that is being uploaded, and its bytes in finished parts. `None` before the first part.
    pub(crate) fn position(&self) -> Option<(Version, u64)> {
        let Sending { version, done, .. } = self.drafts.get()?.sending(Lane::Append)?;
        (done > 0).then_some((version, done))
    }

    /// Adds the progress of each upload of a new version to a request's meter.
    pub(crate) async fn show_in(&self, meter: &Meter) -> ! {
        let before = meter.done();
        loop {
            self.node.env.clock.sleep(PROGRESS_INTERVAL).await;
            if let Some(Uploading { done, total, is_compaction: false, .. }) = self.uploading() {
                meter.expect(before + total);
                meter.reach(before + done);
            }
        }
    }

    /// Returns the copy whose upload should be continued, if this node still has it.
    pub(super) async fn unfinished(&self, lane: Lane, state: &State, segment: &Segment) -> Option<Source> {
        let version = self.drafts().await.version(lane)?;
        let open = self.status().unfinished.get(&lane).filter(|open| open.manifest.version == version).cloned();
        match open {
            None => Source::open(&self.node, state, segment, version).await.ok(),
            open => open,
        }
    }

    /// Awaits an upload from `source` of at most `bytes`, and keeps the source if that upload can be continued.
    pub(super) async fn while_kept<T>(
        &self,
        lane: Lane,
        source: &Source,
        bytes: u64,
        upload: impl Future<Output = T>,
    ) -> T {
        let drafts = self.drafts().await;
        let version = source.manifest.version;
        if bytes > PART_BYTES as u64 {
            self.status().large.insert(lane, version);
            self.record_unfinished().await;
        }
        let result = upload.await;
        self.status().large.remove(&lane);
        self.status().unfinished.remove(&lane);
        if drafts.version(lane) == Some(version) {
            self.status().unfinished.insert(lane, source.clone());
        } else if self.status().recorded == Some(version) {
            self.record_unfinished().await;
        }
        result
    }

    /// Renews or ends the cluster's record of the upload that has the most to lose.
    pub(in crate::history) async fn record_unfinished(&self) {
        let Self { node, segment, .. } = self;
        // The uploads of plain objects need that record.
        if node.global.has_objects() || node.cluster.links.level() < Level::RESUMED_UPLOADS {
            return;
        }
        let begun = self.drafts().await.furthest_first();
        let state = node.cluster.now().state;
        let is_at_risk = |version: &Version| state.version(*segment, *version).is_some_and(|record| !record.pinned);
        let wanted = begun.into_iter().chain(self.status().large.values().copied()).find(is_at_risk);
        let before = std::mem::replace(&mut self.status().recorded, wanted);
        let command = match wanted {
            Some(version) => {
                Command::Uploading { segment: *segment, version, node: node.cluster.me(), is_renewal: true }
            }
            None if before.is_some() => Command::EndUpload { segment: *segment },
            None => return,
        };
        // Without the record, a restart begins the upload again. Without its end, it expires.
        let _ = node.cluster.propose_and_see(command, node.deadline()).await;
    }
}
