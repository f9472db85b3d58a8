//! Gives a history the pins that users have set in its segment.
//!
//! An upload never skips a pinned version. A version that is pinned afterwards may need an upload of its own, which is
//! upkeep, so that it delays no newer version. The head of a mirrored node lists all of its versions instead.

use std::collections::BTreeSet;

use cairn_client_protocol::api::Error;
use cairn_node_history::{Lane, Writer};
use cairn_store::segment::{Version, VersionRecord};

use super::{Duty, Uploader};
use crate::history::pins::user_pins;
use crate::history::source::Source;

impl Uploader {
    /// Stores the changes of the pins. Returns the pinned versions that [`Uploader::pin_earlier`] has yet to handle.
    pub(super) async fn deliver_pins(&self, writer: &Writer) -> Result<BTreeSet<Version>, Error> {
        if self.node.setup.is_mirrored() {
            return Ok(BTreeSet::new());
        }
        let own = || {
            let state = self.node.cluster.now().state;
            self.segment_in(&state).ok().map(|segment| user_pins(&state, segment))
        };
        self.check(writer.deliver_pins(own).await)
    }

    /// Stores the pins of a mirrored node for a repair, after their confirmation.
    pub(super) async fn save_mirrored_pins(&self) -> Result<(), Error> {
        match self.current_writer().filter(|_| self.node.setup.is_mirrored()) {
            Some(writer) => self.check(self.node.briefly(writer.save_mirrored_pins()).await),
            None => Ok(()),
        }
    }

    /// Pins the versions that the history had passed before they were pinned.
    pub(super) async fn pin_earlier(&self) -> Result<(), Error> {
        let Some(writer) = self.current_writer() else { return Ok(()) };
        let pin_all = async {
            let mut result = Ok(());
            let mut versions = self.deliver_pins(&writer).await?;
            let drafts = self.drafts().await;
            let begun = drafts.version(Lane::Pin).and_then(|begun| versions.take(&begun));
            if begun.is_none() {
                writer.discard(Lane::Pin).await;
            }
            for version in begun.into_iter().chain(versions) {
                // Another upload would replace the unfinished one.
                if drafts.version(Lane::Pin).is_none_or(|begun| begun == version) {
                    result = result.and(self.pin_one(&writer, version).await);
                }
            }
            result
        };
        self.report(Duty::Pin, pin_all.await)
    }

    async fn pin_one(&self, writer: &Writer, version: Version) -> Result<(), Error> {
        let state = self.node.cluster.now().state;
        let source = Source::open(&self.node, &state, self.segment_in(&state)?, version).await;
        let snapshot = source.as_ref().ok().map(Source::snapshot);
        let is_here = |record: &VersionRecord| record.durable().any(|copy| copy.node == self.node.cluster.me());
        if state.version(self.segment, version).is_none_or(|record| !is_here(record)) {
            writer.discard(Lane::Pin).await;
        }
        let is_pinned = self.check(writer.pin_earlier(version, snapshot.as_ref()).await)?;
        match source {
            Err(why) if !is_pinned => Err(Error::unavailable(format!(
                "the history lacks a pinned version: {why}; run `cairn load {} --version {version}` on that node",
                self.name
            ))),
            _ => self.deliver_pins(writer).await.map(drop),
        }
    }
}
