//! Turns fsyncs into the records of an open log. One thread takes the cut, sends it, and replies to the fsyncs.

use std::time::Duration;

use cairn_client_protocol::fault::Fault;
use cairn_client_requests::commit_log::Appender;
use cairn_store::digest::Digest;
use cairn_store::segment::Version;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::host::{LogCut, LogCuts};

/// The only right to append to a log. Dropping it seals the log.
pub(super) struct Feed {
    appender: Appender,
    /// The parent that the host's patches name.
    parent: Digest,
    /// Closed once the log must take no further record.
    unsealed: watch::Receiver<()>,
}

/// Cuts that are in the log.
pub(crate) struct Appended {
    /// A recent version of the log, and the size of the state. `None` if the cuts have no changes.
    pub(crate) new: Option<(Version, u64)>,
}

impl Feed {
    pub(super) fn new(appender: Appender, parent: Digest, unsealed: watch::Receiver<()>) -> Self {
        Self { appender, parent, unsealed }
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.unsealed.has_changed().is_err()
    }

    /// Appends a cut, and another one for each fsync that arrives within `span`. Returns `None` if the log has ended.
    pub(super) async fn run(
        mut self,
        cuts: &impl LogCuts,
        span: Duration,
    ) -> Result<Option<(Self, Appended)>, Fault> {
        let mut end = std::pin::pin!(sleep(span));
        let mut new = None;
        loop {
            let before_cut = cuts.fsyncs();
            let Some(LogCut { id, size, patch_file }) = self.take_cut(cuts)? else { return Ok(None) };
            if let Some(patch_file) = patch_file {
                let appended = self.appender.append(patch_file).await;
                let appended = appended.inspect_err(|error| tracing::debug!(%error, "the commit log has ended"));
                let Ok((appender, version)) = appended else { return Ok(None) };
                self.appender = appender;
                new = Some((version, size));
                cuts.set_appended(id, self.parent);
            }
            cuts.complete_fsyncs(before_cut);
            // Fsyncs without changes may follow each other so closely that no timer fires.
            let has_more = Instant::now() < end.deadline()
                && tokio::select! {
                    biased;
                    _ = self.unsealed.changed() => false,
                    () = &mut end => false,
                    () = cuts.until_fsync() => true,
                };
            if !has_more {
                return Ok(Some((self, Appended { new })));
            }
        }
    }

    fn take_cut<C: LogCuts>(&self, cuts: &C) -> Result<Option<LogCut<C::Id>>, Fault> {
        let cut = if self.is_sealed() { None } else { cuts.take_cut(self.parent)? };
        // The run may have ended meanwhile.
        Ok(cut.filter(|_| !self.is_sealed()))
    }
}
