//! Recovery from another cluster's metadata: applies the restore steps, reports progress and ends the recovery.

use std::time::Duration;

use cairn_client_protocol::api::{Adopted, Adoption, Code, Error, LEFTOVERS_MAX, Loss, Recovery};
use cairn_store::id::NodeId;
use cairn_store::meta::{Command, Phase, Rejection, State};
use futures::StreamExt;

use super::Service;
use crate::core::Core;
use crate::global::holds;
use crate::global::lookups::InHistory;
use crate::raft::rpc;

/// Time-out for a member's report on its adopted copies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a restore waits for its holds in global storage.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of members that are queried concurrently.
const CONCURRENT_REQUESTS: usize = 32;

impl Service {
    /// Applies one step of a restore.
    pub(super) async fn restore_by(&self, step: Command, wait: Duration) -> Result<(), Error> {
        let is_last = matches!(step, Command::Restored { .. });
        let reply = self.core.cluster.propose_and_see(step.by(self.caller.who()), self.deadline(wait)).await?;
        reply.map_err(|rejection| refused(&rejection))?;
        if is_last {
            // A restore must also succeed without global storage. A background loop repeats this, and logs a failure.
            let _ = self.core.env.timeout(HOLD_TIMEOUT.min(wait / 2), holds::update(&self.core.global)).await;
        }
        Ok(())
    }

    pub(super) async fn recovery_status(&self, wait: Duration) -> Result<Option<Recovery>, Error> {
        let core = &self.core;
        let state = core.cluster.read(self.deadline(wait)).await?.state;
        let Some(origin) = state.origin.clone() else { return Ok(None) };
        let members: Vec<NodeId> = state.members.keys().copied().collect();
        let asked = members.into_iter().map(|node| async move {
            let ask = |peer: rpc::PeerClient| async move { peer.adopted(rpc::context()).await };
            let report = if node == core.me() {
                Some(core.storage.foreign_copies.report())
            } else {
                core.cluster.links.ask(node, REPLY_TIMEOUT, ask).await.ok()
            };
            (node, report)
        });
        let reports: Vec<(NodeId, Option<Adopted>)> =
            futures::stream::iter(asked).buffered(CONCURRENT_REQUESTS).collect().await;
        let (node, scanned) = (core.clone(), state.clone());
        let (missing, first_missing, thin) = self.blocking(move || count_losses(&node, &scanned)).await??;
        let each = LEFTOVERS_MAX / reports.len().max(1);
        let nodes = reports.into_iter().filter_map(|(node, mut said)| {
            let node = state.name_of(node)?.clone();
            said.iter_mut().for_each(|report| report.leftovers.truncate(each));
            Some(Adoption { node, said })
        });
        Ok(Some(Recovery {
            source: origin.source,
            ancestors: origin.ancestors.iter().copied().collect(),
            phase: origin.phase,
            missing,
            first_missing,
            thin,
            nodes: nodes.collect(),
        }))
    }

    pub(super) async fn end_recovery(&self, wait: Duration) -> Result<(), Error> {
        let command = Command::Resume.by(self.caller.who());
        let reply = self.core.cluster.propose_and_see(command, self.deadline(wait)).await?;
        reply.map(drop).map_err(|rejection| refused(&rejection))
    }
}

/// Returns the number of versions without a good copy on a node or in global storage, the first of those versions,
/// and the number of under-replicated versions.
///
/// # Errors
/// This node is still looking versions up in their histories. The client retries.
fn count_losses(core: &Core, state: &State) -> Result<(u64, Vec<Loss>, u64), Error> {
    let (mut missing, mut first, mut thin) = (0, Vec::new(), 0);
    let lookups = &core.global.lookups;
    let mut pending = 0;
    for segment in state.segments.values() {
        for (version, record) in &segment.versions {
            let key = (segment.id, *version);
            let is_held = record.durable().next().is_some() || state.is_archived(segment.id, *version);
            if !is_held && lookups.in_history(state, key) != InHistory::Yes {
                pending += u64::from(lookups.last(key).is_none());
                missing += 1;
                if first.len() < LEFTOVERS_MAX {
                    first.push(Loss { name: segment.name.clone(), version: *version, size: record.size });
                }
            } else if state.missing_copies(segment, record) > 0 {
                thin += 1;
            }
        }
    }
    let is_looking = core.histories.is_some() && core.global.readable().is_ok();
    if pending > 0 && is_looking && state.phase() == Some(Phase::Adopting) {
        let message = format!("{pending} versions have not been looked up in their histories yet");
        return Err(Error::unavailable(message).hint("repeat the command"));
    }
    Ok((missing, first, thin))
}

fn refused(rejection: &Rejection) -> Error {
    match rejection {
        Rejection::HasSegments => Error::new(Code::Conflict, rejection.to_string())
            .hint("create a new cluster with `cairnd init` and restore into that"),
        Rejection::OtherSource(_) => Error::new(Code::Conflict, rejection.to_string())
            .hint("continue with that backup: a cluster can be restored only once"),
        Rejection::Restoring => Error::new(Code::Conflict, "the backup has not been restored completely yet")
            .hint("resume with `cairn meta restore` and the same file"),
        Rejection::NotRecovering => Error::new(Code::Conflict, rejection.to_string())
            .hint("start a recovery with `cairn meta restore`; see `cairn cluster recovery`"),
        Rejection::NotFounded => Error::unavailable(rejection.to_string()),
        Rejection::OutOfBounds(_) | Rejection::NameTaken { .. } => {
            Error::new(Code::Corrupt, format!("the backup is invalid: {rejection}")).hint("use another backup")
        }
        other => Error::new(Code::Internal, other.to_string()),
    }
}
