//! Loads: look up the version, obtain a verified local copy, and claim the name if requested.
//!
//! - `file`: chooses the file that the client reads.

mod file;

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::file::{Load, LoadDetails};
use cairn_client_protocol::api::{self, Code, Error, LoadRequest, Loaded, POLL, Progress, Source};
use cairn_store::access::{Names, Right, Who};
use cairn_store::crash_point;
use cairn_store::id::{NodeId, RequestId};
use cairn_store::level::Level;
use cairn_store::meta::{Outcome, Rejection, State};
use cairn_store::name::Name;
use cairn_store::node::Role;
use cairn_store::segment::{CopyState, Epoch, Segment, Standing, Version, VersionRecord};

use super::errors::{self, no_such_name, no_such_node, unexpected, without_version};
use super::segments::ownership::claim_of;
use super::step::{in_time, until};
use super::{Service, WAIT_MAX};
use crate::cluster::links::AskError;
use crate::core::Core;
use crate::raft::{View, rpc};
use crate::storage::RENEW_BEFORE;
use crate::support::jobs::Meter;
use crate::support::repeats::routine;
use crate::transfer::fetch::{Delivered, Fetch, Obtained, Sources};
use file::File;

/// Time-out of a forwarded load request, as a multiple of `POLL`.
const FORWARD_TIMEOUT_FACTOR: u32 = 4;
/// Number of attempts in which the head may move before a load claims first and fetches second (R3).
const CLAIM_TRIES: u32 = 3;
/// Time after the reply for which the collector leaves a loaded copy alone.
const OPENED_WITHIN: Duration = Duration::from_millis(500);

impl Service {
    /// Loads on this node, or forwards the request to the node that it names.
    pub(super) async fn load_anywhere(
        &self,
        Load { load: request, details, .. }: Load,
    ) -> Result<Progress<Loaded>, Error> {
        let Some(name) = &request.on.clone().filter(|name| *name != self.core.cluster.profile.name) else {
            return self.load_here(request, details).await;
        };
        let state = match request.stale {
            true => self.core.now().state,
            false => self.core.cluster.read(self.deadline(request.wait)).await?.state,
        };
        // The read may have shown that the key was revoked. An earlier poll may have claimed the name.
        let checked = self.caller.check(Right::Load, Names::One(&request.name));
        checked.map_err(|error| if request.claim { error.unknown() } else { error })?;
        let member = state.node_named(name).ok_or_else(|| no_such_node(name))?;
        let (name, segment, id) = (name.clone(), request.name.clone(), request.request);
        let no_reply = |e: AskError| Error::unavailable(format!("node {name} did not reply: {e}"));
        // The other node replies within POLL, with a result or with progress. Our client waits for less than a
        // connection's idle time-out, so give up on an unresponsive node earlier than that.
        let limit = POLL * FORWARD_TIMEOUT_FACTOR;
        let (who, level) = (self.caller.who(), state.level);
        let ask = |peer: rpc::PeerClient| async move {
            if level >= Level::PATCHES {
                peer.load_with(rpc::context(), who, request, details).await
            } else if level >= Level::KEYS {
                peer.load_for(rpc::context(), who, request).await
            } else {
                peer.load(rpc::context(), request).await
            }
        };
        match self.core.cluster.links.ask(member.id, limit, ask).await {
            Ok(running @ Ok(Progress::Running { .. })) => running,
            Ok(ended) => {
                // The other node's line has this node's address, not the client's.
                self.caller.audit("forward load", segment.as_str(), Some(id), ended.as_ref().err());
                ended
            }
            Err(e @ AskError::Link(_)) => Err(no_reply(e)),
            Err(e) => Err(no_reply(e).unknown()),
        }
    }

    /// Loads into this node's local storage.
    pub async fn load_here(&self, request: LoadRequest, details: LoadDetails) -> Result<Progress<Loaded>, Error> {
        let (core, service) = (self.core.clone(), self.clone());
        let request = LoadRequest { wait: request.wait.min(WAIT_MAX), ..request };
        let asked = LoadRequest { wait: Duration::ZERO, on: None, ..request.clone() };
        let begin = |meter: Arc<Meter>| async move {
            let begun = core.env.clock.now();
            let _job = service.caller.job_share()?;
            let _transfer = meter.while_queued(&core.env, service.caller.transfer_share()).await;
            let (name, id) = (request.name.clone(), request.request);
            let loaded = match run(&core, service.caller.who(), &request, details, meter).await {
                Err(error) if request.claim => Err(owned_or(&core, &request, error).await),
                loaded => loaded,
            };
            match &loaded {
                Ok(loaded) => routine!(core.cluster, name, "loaded", %name, request = %id, version = %loaded.version),
                Err(error) => tracing::warn!(%name, request = %id, %error, "load failed"),
            }
            let what = if request.claim { "load and claim" } else { "load" };
            service.caller.audit(what, name.as_str(), Some(id), loaded.as_ref().err());
            if loaded.is_ok() {
                core.metrics.loaded(core.env.clock.now().saturating_sub(begun));
            }
            loaded
        };
        // A repetition with another output may need another file, and so is another job. It has the same steps, and
        // therefore does not claim again.
        let id = if details == LoadDetails::default() {
            asked.request
        } else {
            asked.request.step(&format!("{details:?}"))
        };
        self.core.requests.loads.run(&self.core.env, id, format!("{asked:?}"), begin).await
    }
}

/// Marks the error of a claiming load as having an unknown outcome if an earlier try may have taken ownership.
async fn owned_or(core: &Core, request: &LoadRequest, error: Error) -> Error {
    if error.retryable || error.outcome != api::Outcome::None {
        return error;
    }
    let deadline = core.env.clock.now() + request.wait;
    let Ok(view) = core.cluster.read(deadline).await else { return error.unknown() };
    if step_that_took_over(&view.state, request).is_some() { error.unknown() } else { error }
}

/// Returns the step id of a claim attempt. Each attempt needs its own id because rejections are remembered too. A
/// retry of the request uses the same ids.
fn claim_step(request: &LoadRequest, attempt: u32) -> RequestId {
    request.request.step(&format!("claim {attempt}"))
}

/// Returns the step with which an earlier try of this request took ownership, if any. The segment records that step
/// until the next claim, which is longer than replies are kept.
fn step_that_took_over(state: &State, request: &LoadRequest) -> Option<RequestId> {
    let last = state.by_name(&request.name).and_then(|segment| segment.claimed).map(|(by, _)| by);
    let took =
        |step: &RequestId| last == Some(*step) || matches!(state.answer(*step), Some(Ok(Outcome::Claimed { .. })));
    (1..=ATTEMPTS_MAX).map(|attempt| claim_step(request, attempt)).find(took)
}

/// Returns the step at which an earlier try of this request got a final refusal, if any. A retry may reach its claim in
/// an earlier attempt, and must get the same reply (F).
fn step_that_was_refused(state: &State, request: &LoadRequest) -> Option<RequestId> {
    let is_final = |why: &Rejection| !matches!(why, Rejection::HeadMoved { .. } | Rejection::LogOpen);
    let was_refused = |step: &RequestId| matches!(state.answer(*step), Some(Err(why)) if is_final(why));
    (1..=ATTEMPTS_MAX).map(|attempt| claim_step(request, attempt)).find(was_refused)
}

async fn run(
    core: &Arc<Core>,
    who: Who,
    request: &LoadRequest,
    details: LoadDetails,
    meter: Arc<Meter>,
) -> Result<Loaded, Error> {
    check(core, request)?;
    let _permit = meter.while_queued(&core.env, core.transfers.loading.acquire()).await;
    for attempt in 1..=ATTEMPTS_MAX {
        // Each attempt gets a new deadline: the previous one may have taken hours.
        let deadline = core.env.clock.now() + request.wait;
        let view = if request.stale { core.now() } else { look_up(core, request, details, deadline).await? };
        let segment = view.state.by_name(&request.name).ok_or_else(|| no_such_name(&request.name))?;
        let (version, record) = wanted(segment, request)?;
        crash_point!("load.begin");
        let limits = core.limits.payload();
        let from = if request.from_tier { Sources::Global } else { Sources::Any };
        let (request_id, state) = (request.request, &view.state);
        let fetch = Fetch {
            transfers: &core.transfers,
            request: request_id,
            state,
            segment,
            version,
            record,
            limits,
            counted: false,
            trusts_disk: details.trusts_disk,
            from,
        };
        let loading = Loading { core, who, request, details, fetch, meter: &meter };
        // Protect the copy until the reply: hours may pass before a quorum records it.
        let kept = core.storage.keep(segment.id, version).await;
        // The head keeps moving. Claim first, so that no other node can move it.
        if request.claim && attempt > CLAIM_TRIES {
            let Some(epoch) = loading.claim(attempt, deadline).await? else { continue };
            // This node is now the owner, even if the fetch fails.
            let obtained = loading.fetch.obtain(deadline, &meter).await.map_err(Error::unknown)?;
            return loading.finish(obtained, Some(epoch)).await.map_err(Error::unknown);
        }
        let obtained = match loading.fetch.obtain(deadline, &meter).await {
            Ok(obtained) => obtained,
            // The version was removed during the fetch: look up the head again (R13).
            Err(e) if loading.fetch.is_gone() && attempt < ATTEMPTS_MAX && request.version.is_none() => {
                tracing::info!(name = %request.name, error = %e, "the version was removed during the load");
                continue;
            }
            Err(e) => return Err(e),
        };
        if !request.claim {
            let loaded = loading.finish(obtained, None).await?;
            // The client has yet to open the copy, and frequent saves remove its version sooner.
            if details.is_copied {
                let opened = core.env.clock.sleep(OPENED_WITHIN);
                core.env.spawn(async move {
                    opened.await;
                    drop(kept);
                });
            }
            return Ok(loaded);
        }
        if let Some(epoch) = loading.claim(attempt, deadline).await? {
            let obtained = loading.refetch_if_retired(obtained, deadline, &meter).await.map_err(Error::unknown)?;
            return loading.finish(obtained, Some(epoch)).await.map_err(Error::unknown);
        }
    }
    Err(busy(request))
}

/// Returns the current state. For a load of the newest version, that has every fsync which has returned (R25).
async fn look_up(
    core: &Core,
    request: &LoadRequest,
    details: LoadDetails,
    deadline: Duration,
) -> Result<View, Error> {
    let view = core.cluster.read(deadline).await?;
    let segment = view.state.by_name(&request.name).filter(|_| request.version.is_none() && !request.from_tier);
    let Some((segment, log)) = segment.and_then(|segment| Some((segment.id, view.state.closable_log(segment.id)?)))
    else {
        return Ok(view);
    };
    if !log.is_open {
        // If no keeper can replace the head, its holders or global storage may still deliver it.
        let _ = core.logs.close(segment, deadline).await;
    } else if !details.trusts_disk {
        // Only agents trust the disk. Their standbys may lag, because a claim closes the log.
        core.logs.fold(segment, deadline).await?;
    }
    Ok(core.now())
}

/// Maximum number of look-ups of a head that keeps moving or being removed.
const ATTEMPTS_MAX: u32 = 8;

fn busy(request: &LoadRequest) -> Error {
    Error::unavailable(format!("{} changes faster than it can be loaded", request.name))
        .hint("try again, or stop its owner first")
}

fn check(core: &Core, request: &LoadRequest) -> Result<(), Error> {
    if core.cluster.profile.role == Role::Storage {
        let message = format!("cannot load on {}: it is a storage-only node", core.cluster.profile.name);
        return Err(Error::new(Code::Conflict, message).hint("load on an executor node; see `cairn node ls`"));
    }
    if request.claim && request.stale {
        return Err(Error::new(Code::Invalid, "a --stale load cannot claim a name").hint("omit --stale or --claim"));
    }
    if request.from_tier && request.stale {
        return Err(Error::new(Code::Invalid, "--from global needs the cluster's current state").hint("omit --stale"));
    }
    Ok(())
}

fn lost_since(name: &Name) -> Error {
    let message = format!("this request claimed {name} earlier, but that ownership has since ended");
    Error::new(Code::Conflict, message).hint("load it with a new request").unknown()
}

fn wanted<'a>(segment: &'a Segment, request: &LoadRequest) -> Result<(Version, &'a VersionRecord), Error> {
    let name = &request.name;
    if segment.head == Version::NONE {
        return Err(Error::new(Code::NotFound, format!("{name} has no version yet")).hint(without_version(name)));
    }
    let version = request.version.unwrap_or(segment.head);
    let Some(record) = segment.versions.get(&version) else {
        return Err(Error::new(Code::NotFound, format!("{name} has no version {version}"))
            .hint(format!("see `cairn history {name}`")));
    };
    if request.claim && version != segment.head {
        return Err(Error::new(
            Code::Conflict,
            format!("only the newest version of {name} can be claimed, which is {}", segment.head),
        )
        .hint("omit --version"));
    }
    Ok((version, record))
}

/// One attempt at a load.
struct Loading<'a> {
    core: &'a Core,
    who: Who,
    request: &'a LoadRequest,
    details: LoadDetails,
    fetch: Fetch<'a>,
    meter: &'a Arc<Meter>,
}

impl Loading<'_> {
    /// Claims the name at the loaded head and returns the new epoch. `None` if the head has moved.
    async fn claim(&self, attempt: u32, deadline: Duration) -> Result<Option<Epoch>, Error> {
        let core = self.core;
        let Fetch { state, segment, .. } = self.fetch;
        let Segment { name, epoch, .. } = segment;
        // An earlier try may have claimed in a different attempt. A request takes ownership only once (F).
        let taken = step_that_took_over(state, self.request);
        if taken.is_some() && segment.owner != Some(core.me()) {
            return Err(lost_since(name));
        }
        let decided = taken.or_else(|| step_that_was_refused(state, self.request));
        let step = decided.unwrap_or_else(|| claim_step(self.request, attempt));
        let deadline = deadline.max(core.env.clock.now() + self.request.wait);
        let propose = || {
            let command = claim_of(until(core, step, deadline), segment, *epoch, core.me(), self.request.lease);
            core.cluster.propose_and_see(command.by(self.who), deadline)
        };
        crash_point!("claim.begin");
        let reply = in_time(core, deadline, propose).await?.reply();
        crash_point!("claim.done");
        match reply {
            Err(Rejection::HeadMoved { .. }) => Ok(None),
            Err(Rejection::LogOpen) => core.logs.close(segment.id, deadline).await.map(|()| None),
            // An earlier try addressed a registration that no longer exists, and may have claimed it.
            Err(Rejection::RequestMismatch) => {
                let message = format!("{name} was removed and registered again since this request was first sent");
                Err(Error::new(Code::Conflict, message).hint("load it with a new request").unknown())
            }
            reply => match errors::answer(core, name, reply)? {
                // This is the remembered reply to an earlier try. It does not apply to the bytes loaded now.
                Outcome::Claimed { epoch: taken, .. } if taken < *epoch => Err(lost_since(name)),
                Outcome::Claimed { epoch, .. } => Ok(Some(epoch)),
                other => Err(unexpected(&other)),
            },
        }
    }

    /// Returns `obtained`, or fetches again if that copy was retired as surplus just before this node became the
    /// owner. A retired copy is deleted immediately, whereas an owner's copy is kept.
    async fn refetch_if_retired(
        &self,
        obtained: Obtained,
        deadline: Duration,
        meter: &Arc<Meter>,
    ) -> Result<Obtained, Error> {
        let core = self.core;
        let Fetch { segment, version, .. } = self.fetch;
        let state = core.now().state;
        let ended = state.standing(segment.id, version, obtained.copy) == Standing::Ended;
        let now = state.segments.get(&segment.id);
        match now.and_then(|now| Some((now, now.versions.get(&version)?))) {
            Some((segment, record)) if ended => {
                Fetch { state: &state, segment, record, ..self.fetch }.obtain(deadline, meter).await
            }
            _ => Ok(obtained),
        }
    }

    async fn finish(&self, obtained: Obtained, claimed: Option<Epoch>) -> Result<Loaded, Error> {
        let Self { core, request, fetch, .. } = self;
        let Fetch { state, segment, version, record, .. } = *fetch;
        // A stale load does not contact the cluster. It links its copy into the spool instead.
        if let Some(mut receipt) = obtained.receipt.filter(|_| !request.stale) {
            // A good copy replaces a bad one on the same node.
            let lost = record.copies.iter().any(|c| c.node == core.me() && c.state != CopyState::Durable);
            // `--from global` only checks that the object is there, so it is no reason to register the copy.
            let recalled = !request.from_tier && obtained.sources.iter().any(|(node, _)| node.is_none());
            let wanted = claimed.is_some()
                || recalled
                || lost
                || obtained.replaces
                || state.missing_copies(segment, record) > 0;
            if wanted {
                receipt = fetch.confirm(receipt).await?;
                crash_point!("load.confirmed");
            }
            // Keep an unreferenced copy long enough for the application to use it.
            let time = core.now().state.time;
            if receipt.until < time.after(RENEW_BEFORE) && !fetch.is_referenced(receipt.copy) {
                fetch.renewed(receipt, time).await?;
            }
        }
        let owner = if claimed.is_some() { Some(core.me()) } else { segment.owner };
        let name = |node: NodeId| state.name_of(node).cloned();
        let source = |(node, bytes): Delivered| match node {
            Some(node) => Some(Source { node: Some(name(node)?), bytes }),
            None => Some(Source { node: None, bytes }),
        };
        let File { copy, size, digest, path } = self.file(obtained.copy).await?;
        Ok(Loaded {
            name: segment.name.clone(),
            kind: segment.kind,
            version,
            epoch: claimed.unwrap_or(segment.epoch),
            size,
            digest,
            owner: owner.and_then(name),
            claimed: claimed.is_some(),
            stale: request.stale,
            sources: obtained.sources.into_iter().filter_map(source).collect(),
            node: core.cluster.profile.name.clone(),
            incarnation: core.cluster.identity.incarnation,
            data: core.cluster.profile.data.clone(),
            copy,
            path,
        })
    }
}
