//! Rollbacks: each holder of an older version verifies its copy and makes a twin of it, and the twins are committed
//! as the newest version. No bytes travel. Repair later adds the copies of holders that were down or damaged.

use std::sync::Arc;

use cairn_client_protocol::api::{self, Code, Error, Progress, Replica, Saved};
use cairn_store::access::{Names, Right};
use cairn_store::id::RequestId;
use cairn_store::meta::{Command, Outcome, RollBack, State, SteerCommand};
use cairn_store::segment::{Ack, CopyState, Receipt, Segment, VersionRecord};
use futures::future::join_all;

use crate::raft::rpc::{RemoteTask, Report, Verdict};
use crate::service::Service;
use crate::service::errors::{self, explain, no_such_name, unexpected};
use crate::service::step::propose_step;
use crate::support::jobs::Meter;

impl Service {
    pub(crate) async fn roll_back(&self, request: api::steer::RollBack) -> Result<Progress<Saved>, Error> {
        let (service, id) = (self.clone(), request.request);
        let asked = format!("roll back {} {} {:?}", request.name, request.version, request.order);
        let begin = |meter: Arc<Meter>| async move {
            let _job = service.caller.job_share()?;
            let saved = service.commit_twins(&request, &meter).await;
            service.caller.audit("rollback", request.name.as_str(), Some(id), saved.as_ref().err());
            saved
        };
        self.core.requests.saves.run(&self.core.env, id, asked, begin).await
    }

    async fn commit_twins(&self, request: &api::steer::RollBack, meter: &Meter) -> Result<Saved, Error> {
        let api::steer::RollBack { name, version, order, wait, .. } = request;
        let (core, step) = (&self.core, request.request.step("roll back"));
        // A save through this node would take the new version's number.
        let _turn = meter.while_queued(&core.env, core.requests.names.wait(name)).await;
        let _transfer = meter.while_queued(&core.env, self.caller.transfer_share()).await;
        let state = self.read_steerable(self.deadline(*wait)).await?;
        let state = meter.while_queued(&core.env, self.close_for_rollback(state, request, step)).await?;
        let segment = state.by_name(name).ok_or_else(|| no_such_name(name))?;
        let (reply, receipts) = match state.answer(step) {
            Some(reply) => (reply.clone(), Vec::new()),
            None => {
                // The key may have been revoked while the rollback was queued.
                self.caller.check(Right::Save, Names::One(name))?;
                let Segment { id, epoch, head, .. } = **segment;
                let mut rollback = RollBack {
                    segment: id,
                    epoch,
                    after: head,
                    version: *version,
                    receipts: Vec::new(),
                    order: *order,
                };
                let (source, _, record) =
                    state.check_rollback(&rollback).map_err(|rejection| explain(core, name, &rejection))?;
                let given = Some(source.id).filter(|source| *source != id);
                let target = given.map_or(format!("version {version}"), |_| "the given files".into());
                let twins = self.make_twins(&state, segment, record, given.is_some());
                rollback.receipts = meter.while_queued(&core.env, twins).await.map_err(|(code, why)| {
                    Error::new(code, format!("cannot roll {name} back to {target}: {why}"))
                        .hint(format!("see `cairn history {name}`; nothing was changed"))
                })?;
                let command = |request| {
                    let rollback = rollback.clone();
                    Command::Steer(match given {
                        Some(given) => SteerCommand::TakeGiven { request, rollback, given },
                        None => SteerCommand::RollBack { request, rollback },
                    })
                };
                (
                    propose_step(core, self.caller.who(), name, step, self.deadline(*wait), command).await?,
                    rollback.receipts,
                )
            }
        };
        let outcome = errors::answer(core, name, reply)?;
        let Outcome::Committed { segment: id, version: new, epoch, digest, size } = outcome else {
            return Err(unexpected(&outcome));
        };
        tracing::info!(%name, request = %request.request, to = %version, version = %new, "rolled back");
        meter.while_queued(&core.env, self.mirror(name, *wait)).await?;
        let replica = |receipt: &Receipt| {
            Some(Replica { node: state.name_of(receipt.node)?.clone(), state: CopyState::Durable })
        };
        Ok(Saved {
            name: name.clone(),
            segment: id,
            kind: segment.kind,
            version: new,
            epoch,
            size,
            digest,
            owner: segment.owner.and_then(|owner| state.name_of(owner).cloned()),
            replicas: receipts.iter().filter_map(replica).collect(),
            ack: Ack::Local,
            bytes_sent: 0,
            archived: false,
        })
    }

    /// Closes the name's commit log, and returns the state afterwards. Without a lease, the rollback abandons a log that
    /// cannot be closed (R25).
    async fn close_for_rollback(
        &self,
        state: State,
        request: &api::steer::RollBack,
        step: RequestId,
    ) -> Result<State, Error> {
        let api::steer::RollBack { name, order, wait, .. } = request;
        let logged = state.by_name(name).map(|segment| segment.id).filter(|id| state.open_log(*id).is_some());
        let Some(segment) =
            logged.filter(|id| state.answer(step).is_none() && (order.is_some() || state.lease(*id).is_none()))
        else {
            return Ok(state);
        };
        match self.core.logs.close_if_possible(segment, self.deadline(*wait)).await? {
            Some(error) if order.is_some() => return Err(error),
            Some(error) => {
                tracing::warn!(%name, %error, "a rollback abandons a commit log");
                if let Some(log) = self.core.now().state.open_log(segment) {
                    self.core.logs.note_end(segment, log, log.position).await;
                }
            }
            None => {}
        }
        Ok(self.core.now().state)
    }

    /// Asks every holder that is up for a twin. Fails with a code and the holders' reasons if there is none.
    async fn make_twins(
        &self,
        state: &State,
        segment: &Segment,
        record: &VersionRecord,
        is_given: bool,
    ) -> Result<Vec<Receipt>, (Code, String)> {
        let (core, version, epoch) = (&self.core, segment.head.next(), segment.epoch);
        let holders: Vec<_> = record.durable().filter(|copy| state.is_up(copy.node)).collect();
        let task = |copy| match is_given {
            true => RemoteTask::TwinFor { copy, segment: segment.id, version, epoch },
            false => RemoteTask::Twin { copy, version, epoch },
        };
        let asked = holders.iter().map(|copy| core.remote_tasks.delegate(copy.node, task(copy.id)));
        let (mut receipts, mut reasons, mut damaged) = (Vec::new(), Vec::new(), 0);
        for (copy, report) in holders.iter().zip(join_all(asked).await) {
            let node = core.cluster.name_of(copy.node);
            match report {
                Ok(Report::Twinned(receipt)) => receipts.push(receipt),
                Ok(Report::Verified(Verdict::Corrupt | Verdict::Missing)) => {
                    damaged += 1;
                    reasons.push(format!("the copy on {node} is corrupt or missing"));
                }
                Ok(_) => reasons.push(format!("the copy on {node} cannot be read now")),
                Err(error) => reasons.push(format!("{node}: {error}")),
            }
        }
        let code = if damaged == record.durable().count() { Code::Corrupt } else { Code::Unavailable };
        let why = if reasons.is_empty() { "no node that is up has a good copy".into() } else { reasons.join(", ") };
        if receipts.is_empty() { Err((code, why)) } else { Ok(receipts) }
    }
}
