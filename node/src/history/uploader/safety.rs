//! Gives a history the safety pins of its segment (R27).
//!
//! An upload may skip versions, but not a pinned one. The pins of earlier machines exist only in the history, and end by
//! their age. So does the pin of a version that the agent of `--to` has abandoned, which its node may have to give up.

use std::collections::BTreeSet;

use cairn_client_protocol::api::Error;
use cairn_node_history::{SafetyNote, Tip, Writer};
use cairn_store::application::FellBack;
use cairn_store::meta::State;
use cairn_store::safety::{Cause, SafetyPin};
use cairn_store::segment::Segment;

use super::Uploader;
use crate::history::pins::user_pins;

/// The generation of a pin that only the history has.
const NO_GENERATION: u64 = u64::MAX;

impl Uploader {
    /// Pins the newest version of `tip` before the next upload, which is a rollback. A history of Python's `local` lists
    /// the versions that it keeps, and has no agent.
    pub(crate) fn expect_rollback(&self, tip: &Tip) {
        let (since, generation) = (self.node.env.clock.wall(), tip.epoch().generation());
        let size = tip.size().unwrap_or(0);
        let note = SafetyNote { version: tip.version, since, generation, size, cause: Cause::RolledBack };
        self.status().rolled_back = tip.head().filter(|head| !head.is_mirrored()).map(|_| note);
    }

    /// Uploads the versions with a safety pin or a user's pin that the history lacks. The caller holds `uploading`.
    pub(super) async fn append_pinned(&self, writer: &Writer, state: &State, segment: &Segment) -> Result<(), Error> {
        self.update_safety_pins(writer, state, segment).await?;
        let abandoned = self.step_back(state, segment).map(|step| step.from);
        let of_users = user_pins(state, segment).into_iter().filter(|_| !self.node.setup.is_mirrored());
        let pinned = state.safety_pins_of(segment).map(|(version, _)| version).chain(of_users);
        for version in pinned.chain(abandoned).collect::<BTreeSet<_>>() {
            let copies = segment.versions.get(&version).into_iter().flat_map(|record| record.durable());
            let is_here = copies.map(|copy| copy.node).any(|node| node == self.node.cluster.me());
            if is_here && writer.can_append(version).await {
                self.append(writer, state, segment, version).await?;
                self.update_safety_pins(writer, state, segment).await?;
            }
            // The end of the upload reports a failure, so that it holds up no newer version.
            if version == writer.newest() {
                let _ = self.deliver_pins(writer).await;
            }
        }
        Ok(())
    }

    /// Returns whether the node may give up the version that `step` has abandoned: the history pins it, or such a pin
    /// would have expired.
    pub(crate) fn may_give_up(&self, step: FellBack) -> bool {
        let note = note_of(step, 0);
        self.status().pinned_abandoned == Some(step.from) || note.has_expired(self.node.env.clock.wall())
    }

    /// Returns the last step back of this node's only agent, once a version has followed the abandoned one.
    fn step_back(&self, state: &State, segment: &Segment) -> Option<FellBack> {
        let step = state.applications.get(&segment.id)?.fell_back?;
        (self.node.setup.serves_one_agent() && step.from < segment.head).then_some(step)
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
        let version = writer.newest();
        let size = segment.versions.get(&version).map_or(0, |record| record.size);
        let rolled_back = self.status().rolled_back.filter(|note| note.version == version);
        let step_back = self.step_back(state, segment);
        let abandoned = step_back.filter(|step| step.from == version).map(|step| note_of(step, size));
        let note =
            |(_, pin): (_, SafetyPin)| SafetyNote { version, since: pin.since, generation, size, cause: pin.cause };
        let new = rolled_back.or(abandoned).or(own(version).map(note));
        // A rollback to a pinned version ends its pin, which the history needs until it has that rollback.
        let is_current = writer.newest() >= segment.head;
        // This node may not have applied the commit that has put another node's pin into effect.
        let has_ended = |note: &SafetyNote| {
            note.generation == generation && note.version < segment.head && own(note.version).is_none()
        };
        let lasts = |note: &SafetyNote| !(note.has_expired(now) || is_current && has_ended(note));
        self.check(writer.update_safety_pins(new, lasts, has_ended).await)?;
        if let Some(FellBack { from, .. }) = step_back {
            let is_pinned = writer.has_pinned(from).await;
            self.status().pinned_abandoned = is_pinned.then_some(from);
        }
        Ok(())
    }
}

/// Returns the pin of the version that `step` has abandoned, which has `size` bytes.
fn note_of(step: FellBack, size: u64) -> SafetyNote {
    SafetyNote { version: step.from, since: step.at, generation: NO_GENERATION, size, cause: Cause::RolledBack }
}
