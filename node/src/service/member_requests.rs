//! Serves the requests of other members.
//!
//! The futures of rare requests are boxed, because each request moves as many bytes as the largest has.

use cairn_client_protocol::api::access::AccessReport;
use cairn_client_protocol::api::file::LoadDetails;
use cairn_client_protocol::api::{Adopted, LoadRequest, Loaded, Progress};
use cairn_client_protocol::key::Secret;
use cairn_store::access::Who;
use cairn_store::id::{CommitLogId, CopyId, NodeId, RequestId, SegmentId};
use cairn_store::meta::Command;
use cairn_store::name::Name;
use cairn_store::plan::commit_log::Seal;
use cairn_store::segment::Version;
use cairn_store::time::LogTime;
use tarpc::context::Context;
use uuid::Uuid;

use super::{Service, apps};
use crate::access::admit::Speaker;
use crate::raft::message::{AppendReply, AppendRequest, TransferRefusal, TransferRequest, VoteReply, VoteRequest};
use crate::raft::rpc::{Decided, GlobalReport, MemberStatus, NotNow, Peer, RemoteTask, Renewal, Report, Stopped};
use crate::raft::types::LogId;
use crate::support::stop::Fault;

/// The server side of [`Peer`].
#[derive(Clone)]
pub struct PeerServer(pub Service);

fn stopped(error: impl std::fmt::Display) -> Stopped {
    Stopped(error.to_string())
}

impl PeerServer {
    /// Sends the calling member its appends at once, because it waits for them.
    fn expedite(&self) {
        let Service { core, caller } = &self.0;
        if let Speaker::Node(member) = caller.speaker {
            core.cluster.links.spacing.expedite(member, core.env.clock.now());
        }
    }
}

impl Peer for PeerServer {
    async fn append(self, _: Context, request: AppendRequest) -> Result<AppendReply, Stopped> {
        let core = &self.0.core;
        core.cluster.note_leader();
        let replaced = {
            let view = core.cluster.view.borrow();
            let sent = request.prev_log_id.iter().copied().chain(request.entries.iter().map(|entry| entry.log_id));
            sent.take_while(|id| view.covers(id)).any(|id| view.is_replaced_by(&id))
        };
        let reply = core.cluster.raft.append_entries(request.into()).await.map_err(stopped)?.into();
        // A former leader may still send entries that were never committed.
        if replaced && !matches!(reply, AppendReply::HigherVote(_)) {
            core.stop.fault(Fault::Forgotten);
            // The leader must not count this node for entries that it does not have.
            return Err(stopped(Fault::Forgotten));
        }
        Ok(reply)
    }

    async fn vote(self, _: Context, request: VoteRequest) -> Result<VoteReply, Stopped> {
        let cluster = &self.0.core.cluster;
        cluster.raft.vote(request.for_voter(cluster.vote())).await.map(Into::into).map_err(stopped)
    }

    async fn pre_vote(self, _: Context, request: VoteRequest) -> Result<VoteReply, Stopped> {
        let cluster = &self.0.core.cluster;
        cluster.raft.pre_vote(request.for_voter(cluster.vote())).await.map(Into::into).map_err(stopped)
    }

    async fn transfer(self, _: Context, request: TransferRequest) -> Result<Result<(), TransferRefusal>, Stopped> {
        let reply = self.0.core.cluster.raft.handle_transfer_leader(request.into()).await.map_err(stopped)?;
        Ok(reply.map_err(Into::into))
    }

    async fn propose(self, _: Context, command: Command) -> Result<Decided, NotNow> {
        self.expedite();
        let decided = Box::pin(self.0.core.cluster.propose_for(command, || self.0.caller.is_admitted())).await;
        // A slow commit outlasts the first call's effect.
        self.expedite();
        decided
    }

    async fn read_index(self, _: Context) -> Result<Option<LogId>, NotNow> {
        self.expedite();
        self.0.core.cluster.read_index_here().await
    }

    async fn heard(self, _: Context) -> Result<Vec<(NodeId, u64)>, NotNow> {
        self.0.core.cluster.heartbeat_ages()
    }

    async fn suspect(self, _: Context, copy: CopyId) {
        self.0.core.storage.suspect(copy);
    }

    async fn renew(self, _: Context, copy: CopyId, time: LogTime) -> Renewal {
        Box::pin(self.0.core.storage.renew(copy, time)).await
    }

    async fn load(
        self,
        _: Context,
        request: LoadRequest,
    ) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error> {
        Box::pin(self.0.load_here(request, LoadDetails::default())).await
    }

    async fn ping(self, _: Context) {}

    async fn has_room(self, _: Context) -> bool {
        self.0.core.storage.space.has_room_now(&self.0.core.env).await
    }

    async fn errand(
        self,
        _: Context,
        request: RequestId,
        task: RemoteTask,
    ) -> Result<Progress<Report>, cairn_client_protocol::api::Error> {
        Box::pin(self.0.core.remote_tasks.run(request, task)).await
    }

    async fn is_pushed(self, _: Context, segment: SegmentId, version: Version) -> bool {
        self.0.core.transfers.is_pushed(segment, version)
    }

    async fn repairing(self, _: Context) -> Vec<(SegmentId, Version)> {
        self.0.core.repair_jobs.at_work()
    }

    async fn tier(self, _: Context) -> GlobalReport {
        self.0.core.global.status()
    }

    async fn adopted(self, _: Context) -> Adopted {
        self.0.core.storage.foreign_copies.report()
    }

    async fn load_for(
        self,
        context: Context,
        who: Who,
        request: LoadRequest,
    ) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error> {
        self.load_with(context, who, request, LoadDetails::default()).await
    }

    async fn load_with(
        self,
        _: Context,
        who: Who,
        request: LoadRequest,
        details: LoadDetails,
    ) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error> {
        let Service { core, caller } = self.0;
        Box::pin(Service { core, caller: caller.forwarding(who).into() }.load_here(request, details)).await
    }

    async fn cluster_secrets(self, _: Context) -> Vec<Secret> {
        let Service { core, caller } = &self.0;
        let (keys, state) = (core.cluster.links.keys.now(), core.now().state);
        let is_member = caller.proven_member().is_some_and(|node| state.members.contains_key(&node));
        if is_member && !keys.ring.is_ahead_of(&state) {
            keys.secrets_up_to(state.access.cluster_key)
        } else {
            Vec::new()
        }
    }

    async fn access_report(self, _: Context) -> AccessReport {
        self.0.core.gate.report().await
    }

    async fn member_status(self, _: Context) -> MemberStatus {
        apps::own_status(&self.0.core)
    }

    async fn machine_status(self, _: Context) -> (MemberStatus, Option<Uuid>) {
        (apps::own_status(&self.0.core), self.0.core.env.boot_id)
    }

    async fn fold_log(self, _: Context, log: CommitLogId) -> Option<u64> {
        self.0.core.logs.fold_here(log)
    }

    async fn seal_log(self, _: Context, log: CommitLogId) -> Option<Seal> {
        self.0.core.logs.seal_here(log)
    }

    async fn close_log(self, _: Context, log: CommitLogId) -> Result<(), cairn_client_protocol::api::Error> {
        Box::pin(self.0.core.logs.close_here(log)).await
    }

    async fn runs_agent(self, _: Context, name: Name) -> bool {
        self.0.core.agents.runs(&name)
    }
}
