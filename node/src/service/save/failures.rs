//! The failures of a save's targets, and the error if too few targets remain.

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire::RefusalCode;
use cairn_store::id::NodeId;
use cairn_store::plan::enough::Standing;
use cairn_store::plan::place::{Wish, able, unable};

use super::content::source_failed;
use super::inputs::CopyInputs;
use super::space::FREE_SPACE;
use super::{FEWER_REPLICAS, describe_unable};
use crate::cluster::planning::candidates;
use crate::transfer::push::PushError;

/// The failures of one save.
#[derive(Default)]
pub(super) struct Failures {
    reasons: Vec<String>,
    /// Whether any target failed only because it was busy.
    busy: bool,
    /// Number of targets that had no space.
    full: usize,
}

impl Failures {
    /// Counts the cause of a failed push.
    pub(super) fn count(&mut self, error: &PushError) {
        self.busy |= error.is_busy();
        self.full += usize::from(matches!(error, PushError::Refused(why) if why.code == RefusalCode::Full));
    }

    /// Logs why a target is replaced, and keeps the reason for the error.
    pub(super) fn record(&mut self, CopyInputs { core, request, .. }: &CopyInputs, node: NodeId, why: &str) {
        let target = core.cluster.name_of(node);
        if core.cluster.log_repeats.admit(format!("{}: failed to push to {target}", request.name)) {
            tracing::warn!(name = %request.name, request = %request.request, %target, why, "failed to push to a target");
        }
        self.reasons.push(format!("{target}: {why}"));
    }

    /// Returns the error of a save that cannot get `need` replicas.
    pub(super) fn error(&self, inputs: &CopyInputs, wish: &Wish, standing: Standing, need: u8) -> Error {
        if let Some(Err(why)) = inputs.source.table.now() {
            return source_failed(&why);
        }
        let Standing { others, hopeful, .. } = standing;
        let nodes = candidates(&inputs.core.now().state, inputs.core.limits.repair_after);
        let able = able(&nodes, wish);
        let unable = unable(&nodes, wish);
        let mut message = format!(
            "durability not reached: {} has durable copies on {others} other nodes, {need} are needed, and {able} could \
             take one{}; nothing was committed",
            inputs.request.name,
            describe_unable(&unable)
        );
        if !self.reasons.is_empty() {
            message.push_str(&format!(" ({})", self.reasons.join("; ")));
        }
        if self.busy {
            return Error::unavailable(message).hint("nodes are busy with other transfers: try again later");
        }
        let is_full = usize::from(others.saturating_add(hopeful)) + self.full.max(unable.full) >= need.into();
        let hint = if is_full { FREE_SPACE } else { &format!("see `cairn node ls`; add nodes{FEWER_REPLICAS}") };
        Error::new(Code::Durability, message).hint(hint)
    }
}
