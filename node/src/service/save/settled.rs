//! Results of earlier tries of a save: a retry gets the same reply (R6), and a refusal is final.

use cairn_client_protocol::api::{Code, Error, Replica, Saved};
use cairn_store::archive::Object;
use cairn_store::digest::Digest;
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::meta::{Command, Commit, Outcome, Rejection, State};
use cairn_store::plan::enough::attainable;
use cairn_store::segment::{Ack, Epoch, Segment, Version};
use uuid::Uuid;

use super::{Save, WAIT_MAX, until};
use crate::service::errors;

impl Save {
    /// Returns the result of this request if any node committed it, even if the version has since been removed.
    pub(super) fn committed(&self, state: &State) -> Option<Saved> {
        let commit = self.step("commit");
        let name_of = |node: NodeId| state.name_of(node).cloned();
        let listed = state.by_name(&self.request.name).and_then(|segment| self.listed(state, segment));
        listed.or_else(|| match state.answer(commit)? {
            Ok(Outcome::Committed { segment, version, epoch, digest, size }) if !self.is_other(state, *segment) => {
                Some(Saved {
                    name: self.request.name.clone(),
                    segment: *segment,
                    kind: self.request.kind,
                    version: *version,
                    epoch: *epoch,
                    size: *size,
                    digest: *digest,
                    // An earlier try may have reached another node at this address, which may have been removed
                    // since.
                    owner: state.committer(commit).and_then(name_of),
                    replicas: Vec::new(),
                    // The copies are no longer known, so report the fewest that the save may have waited for.
                    ack: self.weakest_ack(state),
                    bytes_sent: 0,
                    archived: is_published(state, *segment, *version),
                })
            }
            _ => None,
        })
    }

    /// Whether `segment` has a different name, which means that two requests used this id.
    fn is_other(&self, state: &State, segment: SegmentId) -> bool {
        state.segments.get(&segment).is_some_and(|segment| segment.name != self.request.name)
    }

    /// Returns the refusal of an earlier try, so that no data is transferred for a commit that would be rejected.
    pub(super) fn refused(&self, state: &State) -> Option<Error> {
        let name = &self.request.name;
        // A successful reply here belongs to a different request.
        match state.answer(self.step("commit"))?.as_ref().err().unwrap_or(&Rejection::RequestMismatch) {
            // Either `rule_out` left this reply and the original reason is lost, or the saving node was removed,
            // possibly another one at this address. `NotFound` would wrongly suggest that the name does not exist.
            Rejection::NoSuchSegment | Rejection::NoSuchNode(_) => {
                let message = format!("a save of {name} with this request id was refused before");
                Some(Error::new(Code::Conflict, message).hint("save with a new request id"))
            }
            rejection => errors::answer(&self.core, name, Err(rejection.clone())).err(),
        }
    }

    fn listed(&self, state: &State, segment: &Segment) -> Option<Saved> {
        let commit = self.step("commit");
        let (version, record) = segment.versions.iter().find(|(_, v)| v.request == commit)?;
        let name_of = |node: NodeId| state.name_of(node).cloned();
        // A former cluster used the same node ids for other nodes.
        let restored = state.origin.as_ref().is_some_and(|origin| record.epoch < origin.floor);
        let owner = (!restored).then_some(record.owner);
        let others = record.copies.iter().filter(|c| Some(c.node) != owner);
        let ack = match self.ack(state) {
            ack if self.details.may_degrade => attainable(ack, self.request.replicas, others.clone().count()),
            ack => ack,
        };
        Some(Saved {
            name: segment.name.clone(),
            segment: segment.id,
            kind: segment.kind,
            version: *version,
            epoch: record.epoch,
            size: record.size,
            digest: record.digest,
            owner: owner.and_then(name_of),
            replicas: others.filter_map(|c| Some(Replica { node: name_of(c.node)?, state: c.state })).collect(),
            ack,
            bytes_sent: 0,
            archived: is_published(state, segment.id, *version),
        })
    }

    /// Makes a refusal final. An earlier try's commit may still be in flight, and must not be applied later.
    ///
    /// Proposes an empty commit under the same step id. It is rejected, and the remembered rejection blocks the
    /// earlier commit. If the earlier commit was applied first, its result is returned.
    ///
    /// A stopping node makes no refusal final: the shutdown may have caused the failure, and a retry may succeed
    /// after the restart.
    pub(super) async fn rule_out(&self, error: Error) -> Result<Saved, Error> {
        let (core, deadline) = (&self.core, self.deadline());
        let unsettled = |error| Err(Error { retryable: true, ..error }.unknown());
        // Without a quorum, the empty commit could be committed later and would then fail a retry of the save.
        if core.stop.is_set() || core.cluster.read(deadline).await.is_err() {
            return unsettled(error);
        }
        let nothing = Commit {
            segment: SegmentId(Uuid::nil()),
            owner: core.me(),
            epoch: Epoch::default(),
            after: Version::NONE,
            size: 0,
            digest: Digest::of(&[]),
            receipts: Vec::new(),
            wanted: 0,
            ack: Ack::All,
            keep: 1,
            labels: Default::default(),
        };
        // An earlier try may have had a longer time-out. The rejection must be remembered until its commit has
        // expired.
        let request = until(core, self.step("commit"), deadline + WAIT_MAX);
        // The command names no caller, because no key has a right to its segment.
        let command = Command::Commit { request, commit: nothing };
        if let Err(full) = core.cluster.charge(self.caller.who(), &command) {
            return unsettled(Error { message: format!("{}; {}", error.message, full.message), ..error });
        }
        match core.cluster.propose(command, deadline).await {
            // Rejected as intended, or an earlier try already has a reply.
            Ok(Ok(_) | Err(Rejection::NoSuchSegment | Rejection::RequestMismatch)) => {
                match core.cluster.read(deadline).await {
                    Ok(view) => match self.committed(&view.state) {
                        Some(saved) => self.archived(saved).await,
                        None => Err(error),
                    },
                    Err(_) => unsettled(error),
                }
            }
            // The cluster has not recorded a reply.
            Ok(Err(_)) | Err(_) => unsettled(error),
        }
    }
}

fn is_published(state: &State, segment: SegmentId, version: Version) -> bool {
    state.object_of(segment, version).is_some_and(Object::is_whole)
}
