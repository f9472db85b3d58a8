//! Leaves a history to the cluster from which this one was restored, until this one has something to add.
//!
//! The former cluster may still run, as in a drill. A take would end its uploads.

use cairn_client_protocol::api::Error;
use cairn_node_history::format::head::Hold;
use cairn_store::archive::history::{Cursor, CursorState};

use super::Uploader;
use crate::history::pins::user_pins;

impl Uploader {
    /// Returns whether an ancestor's head has the segment's newest version and its pins. If so, records that version as uploaded.
    pub(super) async fn leave_to_ancestor(&self) -> Result<bool, Error> {
        let Self { node, name, .. } = self;
        let Some(origin) = node.cluster.now().state.origin else { return Ok(false) };
        if self.current_writer().is_some() || self.has_ended() {
            return Ok(false);
        }
        let _turn = node.turns.wait(name).await;
        let (tip, state) = node.read_tip(name).await?;
        let segment = self.segment_in(&state)?;
        let Some(head) = tip.head() else { return Ok(false) };
        let has_everything = head.terms.hold == Hold::Permanent
            && origin.ancestors.contains(&head.terms.cluster)
            && tip.newest() == Some((segment.id, segment.head))
            && tip.is_continued_by(&state, Some(segment))
            && head.user_pins() == user_pins(&state, segment);
        if has_everything {
            let to =
                Cursor { tier: node.tier()?, writer: head.writer, version: tip.version, state: CursorState::Writing };
            self.record(state.cursors.get(&segment.id).copied(), to).await?;
        }
        Ok(has_everything)
    }
}
