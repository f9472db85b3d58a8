//! Fetches a version from global storage, directly or through a member that can reach it.

use cairn_client_protocol::api::{Code, Error};
use cairn_store::archive::key::{Part, Stem};
use cairn_store::id::{NodeId, TierId};
use cairn_store::meta::Finding;
use cairn_store::node::Role;
use cairn_store::plan::source::Holder;

use super::{Delivered, Fetch, READ_TIMEOUT, Sources, Taken, add_delivered, disk_failed};
use crate::env::Objects;
use crate::global::is_missing;
use crate::raft::rpc::RemoteTask;
use crate::transfer::Transfers;
use crate::transfer::pull::{Incoming, PullError};

impl Fetch<'_> {
    /// Downloads the remaining blocks from global storage. If this node cannot reach it, another member downloads the
    /// version and becomes a holder.
    ///
    /// # Errors
    /// The local disk failed. With [`Sources::Global`], also if the version is not in global storage or this node
    /// cannot reach it.
    pub(super) async fn recall(
        &self,
        incoming: &Incoming<'_>,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let (transfers, segment, version) = (self.transfers, self.segment.id, self.version);
        let forced = self.from == Sources::Global;
        // Use the latest state: the version may have been archived since the request began.
        let state = transfers.cluster.now().state;
        let Some(object) = state.object_of(segment, version).or_else(|| self.state.object_of(segment, version))
        else {
            let message = format!("version {version} of {} is not in global storage", self.segment.name);
            let error =
                Error::new(Code::NotFound, message).hint("see `cairn show`, or omit --from to load from any holder");
            return if forced { Err(error) } else { Ok(Taken::Nothing) };
        };
        let (objects, tier) = match transfers.global.readable() {
            Ok((objects, tier)) if tier == object.tier => (objects, tier),
            reached if forced => {
                let why = match reached {
                    Ok(_) => "this node uses different global storage".to_owned(),
                    Err(error) => error.to_string(),
                };
                let hint = "use --on NODE with a node that can reach it; see `cairn global status`";
                return Err(Error::new(Code::Unavailable, why).hint(hint));
            }
            _ if self.from == Sources::Direct => {
                let why = format!("{} currently cannot reach global storage", transfers.cluster.profile.name);
                return Ok(Taken::Less { why, transient: true });
            }
            _ => return self.relay(incoming, object.tier, delivered).await,
        };
        let stem = object.stem(segment, version, self.record.digest);
        let _permit = incoming.meter.while_queued(&transfers.env, transfers.global.recalls.acquire()).await;
        let (mut bytes, mut result) = incoming.recall(&*objects, &stem).await;
        if matches!(result, Err(PullError::Mismatch(_))) {
            // Retry once from the failed block: it may have been corrupted in transit.
            let (more, again) = incoming.recall(&*objects, &stem).await;
            (bytes, result) = (bytes.saturating_add(more), again);
        }
        if bytes > 0 || result.is_ok() {
            add_delivered(delivered, None, bytes);
        }
        let error = match result {
            Ok(()) => return Ok(Taken::All),
            Err(PullError::Disk(e)) => return Err(disk_failed(transfers, &e)),
            Err(error) => error,
        };
        tracing::warn!(name = %self.segment.name, request = %self.request, %error, "failed to download from global storage");
        let finding = finding(transfers, &error, &*objects, tier, &stem).await;
        match finding {
            Some(finding) => transfers.global.lose_object(&stem, finding).await,
            None => transfers.global.recheck.notify_one(),
        }
        Ok(Taken::Less { why: format!("global storage: {error}"), transient: finding.is_none() })
    }

    /// Asks a member that can reach global storage to download the version, then pulls it from that member.
    async fn relay(
        &self,
        incoming: &Incoming<'_>,
        tier: TierId,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let (transfers, segment, version) = (self.transfers, self.segment.id, self.version);
        let state = transfers.cluster.now().state;
        let reaches = |node: &NodeId| state.tiers.get(node).is_some_and(|reach| reach.readable() == Some(tier));
        let able = state
            .members
            .values()
            .filter(|member| member.up && member.id != transfers.cluster.me() && reaches(&member.id));
        // Avoid draining members. Choose at random in each round: a member may fail, or be relaying for another node.
        let tie = transfers.env.rng.next();
        let drawn = |node: NodeId| (node.0 ^ tie).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let Some(member) = able.min_by_key(|member| (member.draining, drawn(member.id))) else {
            let why = "no live node can reach the global storage that holds the version".to_owned();
            return Ok(Taken::Less { why, transient: true });
        };
        let brought = Box::pin(transfers.cluster.delegate(member.id, RemoteTask::Recall { segment, version }));
        if let Err(error) = incoming.meter.while_queued(&transfers.env, brought).await {
            let why = format!("{} could not download it from global storage: {}", member.profile.name, error.message);
            return Ok(Taken::Less { why, transient: error.code != Code::Corrupt });
        }
        // This node's state may be stale.
        let state = match transfers.cluster.read(transfers.env.clock.now() + READ_TIMEOUT).await {
            Ok(view) => view.state,
            Err(error) => return Ok(Taken::Less { why: error.message, transient: true }),
        };
        let record = state.version(segment, version);
        let copy = record.and_then(|record| record.durable().find(|copy| copy.node == member.id));
        let Some(copy) = copy else {
            let why = format!("{} has downloaded it, but is not yet recorded as a holder", member.profile.name);
            return Ok(Taken::Less { why, transient: true });
        };
        let executor = member.profile.role == Role::Executor;
        let source = Holder { node: copy.node, copy: copy.id, durable: true, up: true, executor, near: false };
        Ok(match self.pull(&source, incoming, delivered).await? {
            // The copy may have been deleted as surplus since.
            Taken::Less { why, .. } => Taken::Less { why, transient: true },
            taken => taken,
        })
    }
}

/// Returns what `error` proves about the object. `None` if the failure may be transient.
async fn finding(
    transfers: &Transfers,
    error: &PullError,
    objects: &dyn Objects,
    tier: TierId,
    stem: &Stem,
) -> Option<Finding> {
    if matches!(error, PullError::Mismatch(_)) {
        return Some(Finding::Corrupt);
    }
    if error.suggests_bad_copy() {
        // The object is missing only if global storage itself is present.
        for part in [Part::Bytes, Part::Table] {
            if is_missing(&transfers.global, objects, tier, &stem.key(part).to_string()).await {
                return Some(Finding::Missing);
            }
        }
    }
    None
}
