//! The commit of a save. Once enough copies are durable, one command in the Raft log makes them a version (R9).

use std::time::Duration;

use cairn_client_protocol::api::{Error, Saved};
use cairn_store::archive::{ObjectReceipt, Policy};
use cairn_store::crash_point;
use cairn_store::level::Level;
use cairn_store::meta::{Command, Commit, Outcome, Request, State};
use cairn_store::plan::lag::runs_ahead;
use cairn_store::segment::{Ack, KEEP_UNCHANGED, Kind, Version};

use super::safety::guard_predecessor;
use super::transfer::Replication;
use super::{Save, Target};
use crate::service::errors::{self, unexpected};
use crate::service::step::{Answered, in_time, until};

/// Interval at which a save checks whether the pushes of earlier versions have finished or failed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Save {
    /// Waits for the copies, proposes the commit, and returns once it is applied.
    pub(super) async fn commit(&self, target: Target, mut transfer: Replication) -> Result<Saved, Error> {
        let Self { core, request, meter, .. } = self;
        Box::pin(guard_predecessor(transfer.inputs())).await?;
        transfer.until_enough().await?;
        let object = self.deposit(&mut transfer).await?;
        if object.is_none() {
            // Once this version has a replica, the replicas of earlier versions no longer matter.
            transfer.keep_while_alone(meter.while_queued(&core.env, self.earlier_copies(target))).await?;
        }
        // Check again: the wait may have been long, and receipts expire.
        let table = transfer.until_enough().await?;
        crash_point!("save.enough");
        // The transfer had no overall deadline. The commit gets the client's full time-out.
        let deadline = self.deadline();
        // The number may have been changed during the transfer.
        let leaves_keep = self.details.keep_as_before
            && target.head != Version::NONE
            && core.cluster.links.level() >= Level::TRIMMING;
        let ack = transfer.ack();
        let commit = Commit {
            segment: target.segment,
            owner: core.me(),
            epoch: target.epoch,
            after: target.head,
            size: table.size(),
            digest: table.digest(),
            receipts: transfer.receipts(),
            wanted: request.replicas,
            ack: if ack == Ack::Global && !core.limits.layout.has_objects() { Ack::Local } else { ack },
            keep: if leaves_keep { KEEP_UNCHANGED } else { target.keep },
            labels: request.labels.clone(),
        };
        let propose = || {
            let step = until(core, self.step("commit"), deadline);
            core.cluster.propose(
                self.command(step, commit.clone(), object, &core.now().state).by(self.caller.who()),
                deadline,
            )
        };
        let reply = match in_time(core, deadline, propose).await? {
            Answered::Again(Err(refused)) if !self.is_unchanged(target) => {
                // The first proposal may have been applied, and its version removed since.
                return Err(errors::explain(core, &request.name, &refused).unknown());
            }
            // Proposing twice is harmless: a commit names the version that it follows.
            answered => answered.reply(),
        };
        crash_point!("save.committed");
        let (version, epoch, digest) = match errors::answer(core, &request.name, reply)? {
            Outcome::Committed { version, epoch, digest, .. } => (version, epoch, digest),
            other => return Err(unexpected(&other)),
        };
        let replicas = transfer.replicas();
        transfer.finish_in_background(version);
        self.archived(Saved {
            name: request.name.clone(),
            segment: target.segment,
            kind: request.kind,
            version,
            epoch,
            size: table.size(),
            digest,
            owner: Some(core.cluster.profile.name.clone()),
            replicas,
            ack,
            bytes_sent: meter.transferred(),
            archived: false,
        })
        .await
    }

    /// Builds the commit command, including the object's receipt, a changed archive policy and the details.
    fn command(&self, request: Request, commit: Commit, object: Option<ObjectReceipt>, state: &State) -> Command {
        let known: Option<Policy> = state.archive(commit.segment).and_then(|archive| archive.policy);
        let policy = self.request.archive.filter(|wanted| Some(*wanted) != known);
        // A patch changes only the content.
        let inherited = || self.details.parent.and(state.attributes_of(commit.segment, commit.after)).cloned();
        let (attributes, pin) = (
            self.details.attributes.clone().or_else(inherited).filter(|_| state.level >= Level::ATTRIBUTES),
            self.details.pin,
        );
        let was_file = state.segments.get(&commit.segment).is_some_and(|segment| segment.kind == Kind::File);
        if was_file && self.request.kind == Kind::Tree {
            Command::FirstTree { request, commit, policy, object, pin }
        } else if attributes.is_some() || pin {
            Command::SaveWith { request, commit, policy, object, attributes, pin }
        } else if policy.is_some() || object.is_some() {
            Command::Save { request, commit, policy, object }
        } else {
            Command::Commit { request, commit }
        }
    }

    /// Whether the segment's epoch and head are the same as when this save began.
    fn is_unchanged(&self, target: Target) -> bool {
        let state = self.core.now().state;
        let known = state.segments.get(&target.segment);
        known.is_some_and(|known| (known.epoch, known.head) == (target.epoch, target.head))
    }

    /// Waits while the commit would remove an earlier version whose first replica is still being pushed.
    async fn earlier_copies(&self, target: Target) {
        let (core, mut view) = (&self.core, self.core.cluster.view.clone());
        loop {
            let state = view.borrow_and_update().state.clone();
            let stays = |node| state.stays(node);
            let is_pushed = |version| core.transfers.pushed.is_held(target.segment, version);
            // If the name was taken over, the commit reports that.
            let ours = state.segments.get(&target.segment).filter(|known| known.epoch == target.epoch);
            if !ours.is_some_and(|known| runs_ahead(known, target.keep, stays, is_pushed)) {
                return;
            }
            // Poll as well, because a failed push does not change the state.
            if let Some(Err(_)) = core.env.timeout(POLL_INTERVAL, view.changed()).await {
                // This node is stopping and will apply no more entries.
                std::future::pending().await
            }
        }
    }
}
