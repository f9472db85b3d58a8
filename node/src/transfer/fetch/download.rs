//! Fetches a version from global storage, directly or through a member that can reach it.
//!
//! A version can be there in two forms: as a plain object, and in its name's history.

use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error};
use cairn_store::archive::Object;
use cairn_store::archive::key::{Part, Stem};
use cairn_store::id::{NodeId, TierId};
use cairn_store::meta::Finding;
use cairn_store::node::Role;
use cairn_store::plan::source::Holder;

use super::{Delivered, Fetch, READ_TIMEOUT, Sources, Taken, add_delivered, disk_failed};
use crate::env::Objects;
use crate::global::is_missing;
use crate::global::lookups::Lookup;
use crate::history::{Histories, Recall, RecallError};
use crate::raft::rpc::RemoteTask;
use crate::transfer::Transfers;
use crate::transfer::pull::{Incoming, PullError};

/// A form in which global storage may have a version.
#[derive(Clone, Copy)]
enum Form {
    Object(Object),
    /// The history in this storage. `None` while no member has reported its storage.
    History(Option<TierId>),
}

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
        let mut taken = Taken::Nothing;
        for form in self.forms() {
            taken = match (taken, Box::pin(self.recall_form(form, incoming, delivered)).await?) {
                (_, Taken::All) => return Ok(Taken::All),
                (Taken::Less { why: first, transient: may_pass }, Taken::Less { why, transient }) => {
                    let why = if first == why { why } else { format!("{first}; {why}") };
                    Taken::Less { why, transient: may_pass || transient }
                }
                (earlier, Taken::Nothing) => earlier,
                (_, later) => later,
            };
        }
        if self.from == Sources::Global && matches!(taken, Taken::Nothing) {
            let message = format!("version {} of {} is not in global storage", self.version, self.segment.name);
            let hint = "see `cairn show`, or omit --from to load from any holder";
            return Err(Error::new(Code::NotFound, message).hint(hint));
        }
        Ok(taken)
    }

    /// Returns the forms to try. An object comes first, because its download can resume at any block.
    fn forms(&self) -> impl Iterator<Item = Form> + use<> {
        let (transfers, segment, version) = (self.transfers, self.segment.id, self.version);
        // Use the latest state: the version may have been archived since the request began.
        let state = transfers.cluster.now().state;
        let object = state.object_of(segment, version).or_else(|| self.state.object_of(segment, version));
        let asks_history = (self.from == Sources::Global && transfers.histories.is_some())
            || transfers.global.lookups.may_have(&state, (segment, version));
        let tier = state.tier().or_else(|| Some(state.cursors.get(&segment)?.tier));
        object.copied().map(Form::Object).into_iter().chain(asks_history.then_some(Form::History(tier)))
    }

    async fn recall_form(
        &self,
        form: Form,
        incoming: &Incoming<'_>,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let transfers = self.transfers;
        let stored_in = match form {
            Form::Object(object) => Some(object.tier),
            Form::History(tier) => tier,
        };
        let why = match (transfers.global.readable(), form, &transfers.histories) {
            (Ok((_, tier)), ..) if stored_in.is_some_and(|stored_in| stored_in != tier) => {
                "this node uses different global storage".to_owned()
            }
            (Ok((objects, _)), Form::Object(object), _) => {
                return self.download_object(objects, object, incoming, delivered).await;
            }
            (Ok((_, tier)), Form::History(_), Some(histories)) => {
                return self.download_history(histories, tier, incoming, delivered).await;
            }
            (Ok(_), Form::History(_), None) => "this node's global.layout has no histories".to_owned(),
            (Err(error), ..) => error.to_string(),
        };
        match (self.from, stored_in) {
            (Sources::Global, _) => {
                let hint = "use --on NODE with a node that can reach it; see `cairn global status`";
                Err(Error::new(Code::Unavailable, why).hint(hint))
            }
            (Sources::Any, Some(tier)) => self.relay(incoming, tier, delivered).await,
            _ => {
                let why = format!("{} currently cannot reach global storage", transfers.cluster.profile.name);
                Ok(Taken::Less { why, transient: true })
            }
        }
    }

    async fn download_history(
        &self,
        histories: &Histories,
        tier: TierId,
        incoming: &Incoming<'_>,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let Transfers { env, global, .. } = self.transfers;
        let key = (self.segment.id, self.version);
        // Repairs repeat every minute, and the damage may be in the last block.
        if self.counted && global.lookups.last(key) == Some(Lookup::Damaged) {
            return Ok(Taken::Less { why: "global storage: its history is damaged".into(), transient: false });
        }
        let _permit = incoming.meter.while_queued(env, global.recalls.acquire()).await;
        let attempt = async || {
            let open = Recall::open(histories, tier, &self.segment.name, (self.version, self.record.digest));
            match incoming.meter.while_ticking(env, Box::pin(open)).await {
                Ok(recall) => incoming.restore(recall).await,
                Err(error) => (0, Err(error.into())),
            }
        };
        let (mut bytes, mut result) = attempt().await;
        if matches!(result, Err(PullError::History(RecallError::Damaged(_)))) {
            // Retry once: an object may have been corrupted in transit.
            let (more, again) = attempt().await;
            (bytes, result) = (bytes.saturating_add(more), again);
        }
        if bytes > 0 || result.is_ok() {
            add_delivered(delivered, None, bytes);
        }
        let error = match result {
            Ok(()) => {
                global.lookups.forget_damage(key);
                return Ok(Taken::All);
            }
            Err(PullError::History(RecallError::Absent)) => {
                global.lookups.record(key, Lookup::Absent, env.clock.now());
                return Ok(Taken::Nothing);
            }
            Err(PullError::Disk(e)) => return Err(disk_failed(self.transfers, &e)),
            Err(error) => error,
        };
        tracing::warn!(name = %self.segment.name, request = %self.request, %error, "failed to download from a history");
        let is_damaged = matches!(error, PullError::History(RecallError::Damaged(_)) | PullError::Mismatch(_));
        match is_damaged {
            true => global.lookups.record(key, Lookup::Damaged, env.clock.now()),
            false => global.recheck.notify_one(),
        }
        Ok(Taken::Less { why: format!("global storage: {error}"), transient: !is_damaged })
    }

    async fn download_object(
        &self,
        objects: Arc<dyn Objects>,
        object: Object,
        incoming: &Incoming<'_>,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let (transfers, tier) = (self.transfers, object.tier);
        let stem = object.stem(self.segment.id, self.version, self.record.digest);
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
