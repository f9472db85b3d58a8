//! Gives a history the safety pins of its segment (R27).
//!
//! An upload may skip versions, but not a pinned one. The pins of earlier machines exist only in the history, and end by
//! their age.

use cairn_client_protocol::api::Error;
use cairn_node_history::{SafetyNote, Tip, Writer};
use cairn_store::meta::State;
use cairn_store::safety::Cause;
use cairn_store::segment::Segment;

use super::Uploader;

impl Uploader {
    /// Pins the newest version of `tip` before the next upload, which is a rollback. A history of Python's `local` lists
    /// the versions that it keeps, and has no agent.
    pub(crate) fn expect_rollback(&self, tip: &Tip) {
        let (since, generation) = (self.node.env.clock.wall(), tip.epoch().generation());
        let size = tip.size().unwrap_or(0);
        let note = SafetyNote { version: tip.version, since, generation, size, cause: Cause::RolledBack };
        self.status().rolled_back = tip.head().filter(|head| head.kept.is_empty()).map(|_| note);
    }

    /// Uploads and pins the versions with a safety pin that the history lacks. The caller holds `uploading`.
    pub(super) async fn append_pinned(&self, writer: &Writer, state: &State, segment: &Segment) -> Result<(), Error> {
        self.update_safety_pins(writer, state, segment).await?;
        for (version, _) in state.safety_pins_of(segment) {
            let copies = segment.versions.get(&version).into_iter().flat_map(|record| record.durable());
            let is_here = copies.map(|copy| copy.node).any(|node| node == self.node.cluster.me());
            if is_here && writer.can_append(version).await {
                self.append(writer, state, segment, version).await?;
                self.update_safety_pins(writer, state, segment).await?;
            }
        }
        Ok(())
    }

    /// Ends the expired pins of an idle name. During an upload, that upload has just done so.
    pub(super) async fn expire_safety_pins(&self, writer: &Writer) {
        let state = self.node.cluster.now().state;
        if let (Ok(_uploading), Ok(segment)) = (self.uploading.try_lock(), self.segment_in(&state))
            && let Err(error) = self.update_safety_pins(writer, &state, segment).await
        {
            tracing::debug!(name = %self.name, %error, "failed to end the safety pins of a history; will retry");
        }
    }

    pub(super) async fn update_safety_pins(
        &self,
        writer: &Writer,
        state: &State,
        segment: &Segment,
    ) -> Result<(), Error> {
        if self.node.setup.is_mirrored() {
            return Ok(());
        }
        let (now, generation) = (self.node.env.clock.wall(), segment.epoch.generation());
        let own = |version| state.safety_pins_of(segment).find(|(pinned, _)| *pinned == version);
        let note = own(writer.newest()).map(|(version, pin)| SafetyNote {
            version,
            since: pin.since,
            generation,
            size: segment.versions.get(&version).map_or(0, |record| record.size),
            cause: pin.cause,
        });
        let new = self.status().rolled_back.filter(|note| note.version == writer.newest()).or(note);
        // A rollback to a pinned version ends its pin, which the history needs until it has that rollback.
        let is_current = writer.newest() >= segment.head;
        // This node may not have applied the commit that has put another node's pin into effect.
        let has_ended = |note: &SafetyNote| {
            note.generation == generation && note.version < segment.head && own(note.version).is_none()
        };
        let lasts = |note: &SafetyNote| !(note.has_expired(now) || is_current && has_ended(note));
        self.check(writer.update_safety_pins(new, lasts, has_ended).await)
    }
}
