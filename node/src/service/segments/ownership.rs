//! Requests that transfer no data: claims, leases, pins and the removal of segments.

use std::time::Duration;

use cairn_client_protocol::api::agent::ReviveLease;
use cairn_client_protocol::api::history::RegisterNew;
use cairn_client_protocol::api::{
    ClaimRequest, Claimed, Code, Error, PinRequest, ReleaseRequest, RemoveRequest, RenewRequest, UnpinRequest,
    WAIT_MAX,
};
use cairn_store::crash_point;
use cairn_store::id::{NodeId, RequestId, SegmentId};
use cairn_store::meta::{Command, Outcome, Rejection, Reply, Request, Scope, State};
use cairn_store::name::Name;
use cairn_store::node::Role;
use cairn_store::segment::{Epoch, Kind, Segment, Version};

use crate::service::Service;
use crate::service::errors::{self, no_such_name, unexpected};
use crate::service::step::{propose_step, until};

impl Service {
    pub(crate) async fn claim_here(&self, request: ClaimRequest) -> Result<Claimed, Error> {
        let deadline = self.deadline(request.wait);
        self.renew_head(&request.name).await?;
        let mut reply = self.propose_claim(&request, deadline).await?;
        if reply == Err(Rejection::LogOpen) {
            self.close_log_of(&request.name, deadline).await?;
            reply = self.propose_claim(&request, deadline).await?;
        }
        let claimed = self.claimed(&request, reply)?;
        self.core.logs.record_claim(&request.name, claimed.epoch);
        Ok(claimed)
    }

    /// Closes the commit log for which a command was rejected (R25).
    async fn close_log_of(&self, name: &Name, deadline: Duration) -> Result<(), Error> {
        let segment = self.core.now().state.by_name(name).ok_or_else(|| no_such_name(name))?.id;
        self.core.logs.close(segment, deadline).await
    }

    async fn propose_claim(&self, request: &ClaimRequest, deadline: Duration) -> Result<Reply, Error> {
        let (core, name) = (&self.core, &request.name);
        if core.cluster.profile.role == Role::Storage {
            let message = format!("{} is a storage-only node and cannot own segments", core.cluster.profile.name);
            return Err(
                Error::new(Code::Conflict, message).hint("claim through an executor node; see `cairn node ls`")
            );
        }
        // The step id covers the node and the arguments. The same request id is a different claim if its arguments
        // differ, or if another node now has this address.
        let asked = format!("{name} {} {:?} {:?}", core.me(), request.lease, request.if_epoch);
        let step = |what: &str| request.request.step(&format!("{what} {asked}"));
        let claim = |step, segment: &Segment| {
            let epoch = request.if_epoch.unwrap_or(segment.epoch);
            claim_of(until(core, step, deadline), segment, epoch, core.me(), request.lease).by(self.caller.who())
        };
        let (first, second) = (step("claim"), step("claim what was read"));
        // A segment records the claim that set its owner for longer than replies are kept.
        let first_of =
            |segment: &Segment| if segment.claimed.is_some_and(|(by, _)| by == second) { second } else { first };
        // The local state is almost always current, and a claim based on stale state is rejected. This saves the
        // linearizable read in the common case.
        crash_point!("claim.begin");
        if let Some(segment) = core.now().state.by_name(name) {
            let reply = core.cluster.propose_and_see(claim(first_of(segment), segment), deadline).await?;
            if !reply.as_ref().is_err_and(outdated) {
                return Ok(reply);
            }
        }
        let state = core.cluster.read(deadline).await?.state;
        // An earlier try may have run either step. Their replies are remembered, including rejections.
        let answers = [second, first].map(|step| state.answer(step));
        if let Some(reply) = answers.into_iter().flatten().find(|reply| !reply.as_ref().is_err_and(outdated)) {
            return Ok(reply.clone());
        }
        let state = match request.create {
            Some(kind) if state.by_name(name).is_none() => {
                core.storage.check_restored().await?;
                self.check_no_history(name).await?;
                self.register(request.request, name, kind, deadline).await?
            }
            _ => state,
        };
        let segment = state.by_name(name).ok_or_else(|| no_such_name(name))?;
        // Use the second id only after the first was rejected. Otherwise a retry would run the first step and claim
        // again.
        if state.answer(first).is_none() {
            let reply = core.cluster.propose_and_see(claim(first_of(segment), segment), deadline).await?;
            if !reply.as_ref().is_err_and(outdated) {
                return Ok(reply);
            }
        }
        // The second step is final: a retry ends here too.
        let state = core.cluster.read(deadline).await?.state;
        let segment = state.by_name(name).ok_or_else(|| no_such_name(name))?;
        core.cluster.propose_and_see(claim(second, segment), deadline).await
    }

    pub(crate) async fn register_new(&self, request: RegisterNew) -> Result<(), Error> {
        let RegisterNew { request, name, kind, wait } = request;
        let (core, deadline) = (&self.core, self.deadline(wait));
        if !core.limits.layout.has_histories() {
            return Ok(());
        }
        core.storage.check_restored().await?;
        match core.env.timeout(wait.min(WAIT_MAX) / 2, self.check_no_history(&name)).await {
            Some(Err(error)) if error.code != Code::Unavailable => Err(error),
            _ => self.register(request, &name, kind, deadline).await.map(drop),
        }
    }

    /// Registers a name without a version, so that it can be claimed. Succeeds too if the name is already taken.
    async fn register(&self, id: RequestId, name: &Name, kind: Kind, deadline: Duration) -> Result<State, Error> {
        let core = &self.core;
        let step = id.step(&format!("register {name} {}", core.me()));
        let (segment, owner) = (SegmentId(core.env.uuid()), core.me());
        let register = |request| Command::Register { request, name: name.clone(), segment, owner, kind };
        match propose_step(core, self.caller.who(), name, step, deadline, register).await? {
            Err(Rejection::NameTaken { .. }) => {}
            reply => {
                errors::answer(core, name, reply)?;
            }
        }
        Ok(core.cluster.read(deadline).await?.state)
    }

    fn claimed(&self, request: &ClaimRequest, reply: Reply) -> Result<Claimed, Error> {
        crash_point!("claim.done");
        let name = &request.name;
        match errors::answer(&self.core, name, reply)? {
            Outcome::Claimed { epoch, head } => {
                let head = Some(head).filter(|head| *head != Version::NONE);
                let state = self.core.now().state;
                // An existing lease stays in force. For a remembered reply of an older epoch, only the requested one
                // is known.
                let lease = match state.by_name(name).filter(|segment| segment.epoch == epoch) {
                    Some(segment) => state.lease(segment.id).map(|lease| lease.span),
                    None => request.lease,
                };
                Ok(Claimed { name: name.clone(), owner: self.core.cluster.profile.name.clone(), epoch, head, lease })
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn renew_lease(&self, request: RenewRequest) -> Result<Duration, Error> {
        let RenewRequest { request: id, wait, name, epoch } = request;
        self.renew_head(&name).await?;
        let what = format!("renew {epoch}");
        let renew = |request, segment| Command::Renew { request, segment, epoch };
        match self.change(&name, id, &what, wait, renew).await? {
            Outcome::Renewed { span } => Ok(span),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn revive_lease(&self, request: ReviveLease) -> Result<Duration, Error> {
        let ReviveLease { request: id, wait, name, segment, epoch, span } = request;
        self.renew_head(&name).await?;
        let revive = |request, _| Command::Revive { request, segment, epoch, span };
        match self.change(&name, id, &format!("revive {epoch}"), wait, revive).await? {
            Outcome::Renewed { span } => Ok(span),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn release_segment(&self, request: ReleaseRequest) -> Result<(), Error> {
        let ReleaseRequest { request: id, wait, name, epoch } = request;
        let what = format!("release {epoch}");
        self.change(&name, id, &what, wait, |request, segment| Command::Release { request, segment, epoch })
            .await
            .map(drop)
    }

    pub(crate) async fn remove_segment(&self, request: RemoveRequest) -> Result<(), Error> {
        let RemoveRequest { request: id, wait, name, version, dry_run } = request;
        let scope = version.map_or(Scope::Segment, Scope::Version);
        if dry_run {
            let state = self.core.cluster.read(self.deadline(wait)).await?.state;
            let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
            let foretold = state.can_unregister(segment.id, scope);
            return errors::answer(&self.core, &name, foretold.map(|()| Outcome::Done)).map(drop);
        }
        self.remove_scope(&name, id, scope, wait).await
    }

    pub(crate) async fn remove_scope(
        &self,
        name: &Name,
        id: RequestId,
        scope: Scope,
        wait: Duration,
    ) -> Result<(), Error> {
        let what = format!("remove {scope:?}");
        self.change(name, id, &what, wait, |request, segment| Command::Unregister { request, segment, scope })
            .await?;
        if matches!(scope, Scope::Version(_)) {
            self.mirror(name, wait).await
        } else {
            self.end_history(name, wait).await
        }
    }

    pub(crate) async fn pin_version(&self, request: PinRequest) -> Result<(), Error> {
        let PinRequest { request: id, wait, name, version } = request;
        let what = format!("pin {version}");
        self.change(&name, id, &what, wait, |request, segment| Command::Pin { request, segment, version }).await?;
        self.mirror(&name, wait).await
    }

    pub(crate) async fn unpin_versions(&self, request: UnpinRequest) -> Result<(), Error> {
        let UnpinRequest { request: id, wait, name, version } = request;
        let what = format!("unpin {version:?}");
        let before = self.core.now().state;
        let unpin = |request, segment| Command::Unpin { request, segment, version };
        let changed = self.change(&name, id, &what, wait, unpin).await;
        let was_in_history = match &self.core.histories {
            Some(histories) if !changed.as_ref().is_err_and(|error| error.code != Code::NotFound) => {
                Box::pin(histories.unpin_imported(&before, &name, version)).await?
            }
            _ => false,
        };
        if !was_in_history {
            changed?;
        }
        self.mirror(&name, wait).await
    }

    /// Looks up a name and proposes a command about its segment.
    ///
    /// A retry gets the original reply, even if the name has since been removed or registered again.
    pub(crate) async fn change(
        &self,
        name: &Name,
        request: RequestId,
        what: &str,
        wait: Duration,
        command: impl Fn(Request, SegmentId) -> Command,
    ) -> Result<Outcome, Error> {
        let (core, deadline) = (&self.core, self.deadline(wait));
        let step = request.step(&format!("{what} {name}"));
        let state = core.cluster.read(deadline).await?.state;
        let reply = match state.answer(step) {
            Some(reply) => reply.clone(),
            None => {
                let segment = state.by_name(name).ok_or_else(|| no_such_name(name))?.id;
                propose_step(core, self.caller.who(), name, step, deadline, |request| command(request, segment))
                    .await?
            }
        };
        if reply == Err(Rejection::LogOpen) {
            // The client retries.
            self.close_log_of(name, deadline).await?;
        }
        errors::answer(core, name, reply)
    }
}

/// Builds the command that makes `node` the owner, provided that the segment still matches `seen` (R3).
pub(crate) fn claim_of(
    request: Request,
    seen: &Segment,
    epoch: Epoch,
    node: NodeId,
    lease: Option<Duration>,
) -> Command {
    let Segment { id: segment, head, .. } = *seen;
    match lease {
        None => Command::Claim { request, segment, epoch, head, node },
        Some(span) => Command::Lease { request, segment, epoch, head, node, span },
    }
}

/// Whether a command was rejected because it was based on stale state.
fn outdated(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::StaleEpoch { .. }
            | Rejection::HeadMoved { .. }
            | Rejection::NoSuchSegment
            // An earlier try addressed a registration that no longer exists.
            | Rejection::RequestMismatch
            // A node that was long unreachable has a stale log time, so its request had expired on arrival.
            | Rejection::RequestExpired
    )
}
