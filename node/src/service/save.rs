//! Saves: register the name, choose targets, send the bytes, collect receipts, commit, and only then acknowledge.
//!
//! - `checks`: refuses a save before any work;
//! - `synced`: keeps other processes from replacing the versions of `--sync`;
//! - `content`: the bytes of the new version; `inputs`: everything else that its copies need;
//! - `patch`: applies a patch that the client hands over, or derives one from its file; `patcher`: its work on the disk;
//! - `transfer`: makes the copies and replaces targets that fail; `pace` and `failures`: its records of them;
//! - `targets`: finds the nodes that need only the changes;
//! - `own`: makes the owner's copy;
//! - `push`: makes the copy on one target;
//! - `commit`: makes the copies a version;
//! - `fold`: makes a version of the records in a commit log;
//! - `global`: waits for global storage;
//! - `inherit`: takes over a first save from a node that has stopped;
//! - `space`: applies a lower `--keep` on full nodes; `safety`: sets and ends safety pins;
//! - `settled`: finds the result of an earlier try, and makes a refusal final.

mod checks;
mod commit;
mod content;
mod failures;
pub(crate) mod fold;
mod global;
mod inherit;
mod inputs;
mod own;
mod pace;
mod patch;
mod patcher;
mod push;
mod safety;
mod settled;
mod space;
mod synced;
mod targets;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client_protocol::api::file::{self, SaveDetails};
use cairn_client_protocol::api::{self, Code, Error, Progress, SaveRequest, Saved};
use cairn_client_protocol::limits::{check_save, check_size};
use cairn_client_protocol::wire::patches::Predecessor;
use cairn_store::access::{Names, Right};
use cairn_store::crash_point;
use cairn_store::disk::{Ticket, check_write_back};
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::meta::state::REGISTRATION_TTL;
use cairn_store::meta::{Command, Outcome, Scope, State};
use cairn_store::node::Role;
use cairn_store::plan::enough::{attainable, default_replicas};
use cairn_store::plan::place::{Unable, Wish, place, unable};
use cairn_store::segment::{Ack, Epoch, Version};
use tokio::sync::OwnedSemaphorePermit;

use super::errors::{self, unexpected};
use super::step::{propose_step, until};
use super::{Service, WAIT_MAX};
use crate::access::gate::caller::{Caller, Share};
use crate::cluster::planning::candidates;
use crate::core::Core;
use crate::env::{Disk, ReadAt, is_transient};
use crate::storage::free_for_copies;
use crate::support::jobs::Meter;
use crate::support::repeats::routine;
use crate::transfer::small::Small;
use checks::{check_new, check_pin, check_segment, check_tier};
use content::{Content, SpoolFile, source_failed};
use inputs::CopyInputs;
use space::{FREE_SPACE, full_disk, no_room};
use targets::preferred;
use transfer::{Replication, Tolerance};

impl Service {
    /// Starts a save, or joins the one with the same request id.
    pub(super) async fn save_here(&self, save: file::Save) -> Result<Progress<Saved>, Error> {
        let file::Save { save: request, process, inline, details, .. } = save;
        if process.is_some_and(|process| process != self.core.process) {
            // The other process may have committed the save.
            return Err(Error::unavailable("the node at this endpoint has restarted, or is another one").unknown());
        }
        check_save(&request)?;
        // Without a file, the request only asks for the result of an earlier save.
        if self.caller.has_named_key() && !request.file.is_empty() && Ticket::parse(&request.file).is_none() {
            // The holder may have no access to the spool, and have seen the name of another application's file.
            let error = Error::new(Code::Denied, format!("this key may not save the spool file {:?}", request.file))
                .hint("create the file with `Spool::writer`, and pass its `reference_for` in place of its name");
            self.caller.audit("save", request.name.as_str(), Some(request.request), Some(&error));
            return Err(error);
        }
        let request = SaveRequest { wait: request.wait.min(WAIT_MAX), ..request };
        // A retry may differ in the name of the spool file, in its time-out and in its details.
        let asked = SaveRequest { file: String::new(), wait: Duration::ZERO, ..request.clone() };
        let (service, id) = (self.clone(), asked.request);
        let begin = |meter: Arc<Meter>| async move {
            let (Service { core, caller }, begun) = (&service, service.core.env.clock.now());
            let _job = caller.job_share()?;
            let request = SaveRequest { replicas: replicas_in(&core.now().state, &request, &details), ..request };
            let inline = inline.map(Bytes::from_owner);
            let save =
                Save { core: core.clone(), caller: caller.clone(), request: request.into(), details, inline, meter };
            let permit = save.details.may_use_reserve.then(|| core.storage.space.permit_reserve());
            let saved =
                save.run().await.map_err(|error| with_usable_hint(save.with_embedded_hint(error), &save.details));
            drop(permit);
            caller.audit("save", save.request.name.as_str(), Some(id), saved.as_ref().err());
            match &saved {
                Ok(_) => core.metrics.saved(core.env.clock.now().saturating_sub(begun)),
                Err(error) => core.metrics.save_failed(error.code),
            }
            saved
        };
        self.core.requests.saves.run(&self.core.env, id, format!("{asked:?}"), begin).await
    }
}

/// Returns the replicas that a version should have.
fn replicas_in(state: &State, request: &SaveRequest, details: &SaveDetails) -> u8 {
    let witnesses = state.members.values().filter(|member| member.profile.is_witness()).count();
    match details.may_degrade {
        true => default_replicas(request.replicas, state.members.len(), witnesses),
        false => request.replicas,
    }
}

/// The segment that a save writes to, and whether this save registered it.
#[derive(Clone, Copy)]
struct Target {
    segment: SegmentId,
    /// The request that registered it.
    registered: RequestId,
    epoch: Epoch,
    head: Version,
    new: bool,
    /// Number of versions to keep from this save on.
    keep: u32,
}

/// Minimum time for which a failed save tries to free the name that it registered.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a long first save refreshes its registration, which expires if it has no version.
const REFRESH_NAME_EVERY: Duration = Duration::from_secs(REGISTRATION_TTL.as_secs() / 3);

/// Maximum number of times that one request may register its name, if the name is freed in between.
const REGISTERS_MAX: u32 = 64;

/// The end of the hint for a save that has too few targets.
const FEWER_REPLICAS: &str = ", or lower --replicas";

/// Replaces [`FEWER_REPLICAS`] in the hint for an fsync, which that advice would not help.
fn with_usable_hint(error: Error, details: &SaveDetails) -> Error {
    let instead = match details {
        SaveDetails { needs_replica: false, .. } => return error,
        SaveDetails { may_degrade: true, allows_single_copy: false, .. } => ", or give the agent --allow-single-copy",
        _ => "",
    };
    Error { hint: error.hint.map(|hint| hint.replace(FEWER_REPLICAS, instead)), ..error }
}

/// A place among the caller's concurrent transfers, and one among the node's.
type Permit = (Share, OwnedSemaphorePermit);

/// One save.
struct Save {
    core: Arc<Core>,
    caller: Arc<Caller>,
    request: Arc<SaveRequest>,
    details: SaveDetails,
    /// The content, if the request has carried it.
    inline: Option<Bytes>,
    meter: Arc<Meter>,
}

impl Save {
    async fn run(&self) -> Result<Saved, Error> {
        let Self { core, request, meter, .. } = self;
        if core.cluster.profile.role == Role::Storage {
            let message = format!("{} is a storage-only node and cannot own segments", core.cluster.profile.name);
            return Err(
                Error::new(Code::Conflict, message).hint("save through an executor node; see `cairn node ls`")
            );
        }
        let _turn = meter.while_queued(&core.env, core.requests.names.wait(&request.name)).await;
        let permit = self.permit().await?;
        let deadline = self.deadline();
        let state = core.cluster.read(deadline).await?.state;
        if let Some(done) = self.committed(&state) {
            // Archiving may take long and must not block other saves.
            drop(permit);
            return self.archived(done).await;
        }
        if let Some(refusal) = self.refused(&state) {
            return Err(refusal);
        }
        self.check_rights()?;
        let state = self.inherit(state, deadline).await?;
        let state = self.close_log(state, deadline).await?;

        // Make the refusal final, even if its cause goes away later.
        if let Err(error) = self.check(&state) {
            return self.rule_out(error).await;
        }
        match self.attempt(&state, deadline, permit).await {
            Err(error) if !error.retryable && error.outcome == api::Outcome::None => {
                if Box::pin(self.make_room(&state, &error)).await {
                    return Err(Error { code: Code::Unavailable, retryable: true, ..error });
                }
                self.rule_out(error).await
            }
            result => result,
        }
    }

    async fn permit(&self) -> Result<Permit, Error> {
        let Self { core, meter, .. } = self;
        let share = meter.while_queued(&core.env, self.caller.transfer_share()).await;
        let permit = meter.while_queued(&core.env, core.transfers.saving.clone().acquire_owned()).await;
        Ok((share, permit.map_err(|_| Error::unavailable("the node is stopping"))?))
    }

    /// Checks the rights again, because the key may have been revoked while the save was queued.
    fn check_rights(&self) -> Result<(), Error> {
        self.caller.check(Right::Save, Names::One(&self.request.name))?;
        self.details.base.iter().try_for_each(|base| self.caller.check(Right::Load, Names::One(&base.name)))
    }

    fn check(&self, state: &State) -> Result<(), Error> {
        let Self { core, request, .. } = self;
        match state.by_name(&request.name) {
            Some(segment) => check_segment(core, state, segment, request)?,
            None => check_new(request)?,
        }
        self.check_synced(state)?;
        check_tier(core, state, request)?;
        if self.details.pin { check_pin(core, state, &request.name) } else { Ok(()) }
    }

    async fn attempt(&self, state: &State, deadline: Duration, permit: Permit) -> Result<Saved, Error> {
        let Self { core, request, meter, .. } = self;
        crash_point!("save.begin");
        let file = self.open().await?;
        let (content, own) = match self.details.parent {
            Some(_) if self.details.copies_newest => Box::pin(self.copy_newest(state)).await?,
            Some(parent) => Box::pin(self.apply_patch(state, file, parent)).await?,
            None => (Content::whole(core, file, self.details.is_private, meter), None),
        };
        let size = content.opened.size();
        // The owner's copy may still become a patch, which checks for its own room.
        let may_derive = own.is_none() && core.transfers.may_patch(size) && self.predecessor(state).is_some();
        if own.is_none() && !may_derive && !core.storage.has_capacity(size).await {
            return Err(no_room());
        }
        let wish = self.plan(state, size)?;
        let target = match state.by_name(&request.name) {
            Some(segment) => {
                let new = segment.head == Version::NONE && self.is_own(segment);
                let (id, registered) = (segment.id, segment.registered.request);
                let inherits = self.details.keep_as_before && segment.head != Version::NONE;
                let keep = if inherits { segment.keep } else { request.keep };
                Target { segment: id, registered, epoch: segment.epoch, head: segment.head, new, keep }
            }
            None => self.register(self.next_register(state), deadline).await?,
        };
        crash_point!("save.registered");
        routine!(core.cluster, request.name, "save started", name = %request.name, request = %request.request, size);
        let saved = async {
            self.check_reached(state, &wish).await?;
            let predecessor =
                self.predecessor(state).unwrap_or(Predecessor { segment: target.segment, version: target.head });
            let (content, own) = match own {
                None if core.transfers.may_patch(size) => {
                    Box::pin(self.derive_patch(target, predecessor, content)).await?
                }
                own => (content, own),
            };
            if may_derive && own.is_none() && !core.storage.has_capacity(size).await {
                return Err(no_room());
            }

            let order = CopyInputs::new(core, request, target, predecessor, content, meter);
            self.commit(target, Replication::begin(order, own, wish, permit, self.ack(state), self.tolerance())).await
        };
        let result = tokio::select! {
            biased;
            result = saved => result,
            never = self.keep_name(target) => never,
        };
        match &result {
            Ok(saved) => {
                routine!(core.cluster, request.name, "save committed",
                    name = %request.name, request = %request.request, version = %saved.version);
            }
            Err(error) => {
                tracing::warn!(name = %request.name, request = %request.request, %error, "save failed");
                if target.new && error.outcome == api::Outcome::None {
                    self.free_name(target).await;
                }
            }
        }
        result
    }

    fn tolerance(&self) -> Tolerance {
        match self.details {
            SaveDetails { may_degrade: false, .. } => Tolerance::Strict,
            SaveDetails { parent: None, .. } => Tolerance::Single,
            SaveDetails { needs_replica: false, .. } => Tolerance::Series,
            SaveDetails { needs_replica: true, .. } => Tolerance::Fsync,
        }
    }

    /// Returns the acknowledgement to wait for. A draining member is about to leave, and takes no copies.
    fn ack(&self, state: &State) -> Ack {
        let SaveRequest { ack, replicas, .. } = *self.request;
        let others = state.members.values().filter(|member| member.id != self.core.me() && !member.draining);
        let others: Vec<_> = others.filter(|member| !member.profile.is_witness()).collect();
        let is_alone = self.details.allows_single_copy && !others.iter().any(|member| member.up);
        let others = if is_alone { 0 } else { others.len().max(self.details.needs_replica.into()) };
        if self.details.may_degrade { attainable(ack, replicas, others) } else { ack }
    }

    /// Returns the weakest acknowledgement with which the save may commit.
    fn weakest_ack(&self, state: &State) -> Ack {
        let ack = self.ack(state);
        if self.details.may_degrade { attainable(ack, self.request.replicas, 1) } else { ack }
    }

    /// Returns a deadline that grants the client's full time-out from now.
    fn deadline(&self) -> Duration {
        self.core.env.clock.now() + self.request.wait
    }

    fn step(&self, step: &str) -> RequestId {
        self.request.request.step(step)
    }

    async fn open(&self) -> Result<SpoolFile, Error> {
        let (core, file) = (&self.core, Ticket::resolve(&self.request.file));
        if let Some(small) = self.inline.clone().map(Small::of) {
            // Refuse before any target makes a copy.
            if core.storage.space.is_low() {
                core.storage
                    .check_room(0, core.storage.free_for_copies().await)
                    .map_err(|error| full_disk(&error))?;
            }
            return Ok(SpoolFile { file: "inline".into(), opened: Arc::new(small.clone()), small: Some(small) });
        }
        let (name, transfers) = (file.clone(), core.transfers.clone());
        let open = move |disk: &Disk| {
            let opened: Arc<dyn ReadAt> = disk.open_spool(&name)?.into();
            let read =
                || Small::read(opened.as_ref()).and_then(|small| check_write_back(opened.as_ref()).map(|()| small));
            let small = transfers.is_small(opened.size()).then(read);
            Ok((opened, small, free_for_copies(disk)))
        };
        let (opened, small, free) = match core.env.on_disk(open).await {
            Ok(found) => found,
            Err(e) if is_transient(&e) => return Err(core.storage.storage_failed(&e, "")),
            Err(e) if self.details.is_uploaded && e.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::unavailable("the connection of the upload broke before the save began"));
            }
            Err(e) => {
                return Err(Error::new(Code::Invalid, format!("the file {file:?} of the spool cannot be used: {e}"))
                    .hint("write a regular file to the node's spool first"));
            }
        };
        check_size("the content", opened.size())?;
        // The bytes are already on the disk. If they cannot be linked, copying them checks for space.
        core.storage.check_room(0, free).map_err(|error| full_disk(&error))?;
        let small = small.transpose().map_err(|error| source_failed(&error.to_string()))?;
        Ok(SpoolFile { file, opened, small })
    }

    /// Returns the version that the content resembles: its base, or else the newest version of the name.
    fn predecessor(&self, state: &State) -> Option<Predecessor> {
        let newest = state.by_name(&self.request.name).map(|segment| (segment.id, segment.head));
        let (segment, version) = self.base(state).map(|(base, version, _)| (base.id, version)).or(newest)?;
        (version != Version::NONE).then_some(Predecessor { segment, version })
    }

    /// Returns the placement request. Fails if too few nodes can take a copy.
    fn plan(&self, state: &State, size: u64) -> Result<Wish, Error> {
        let Self { core, request, .. } = self;
        // Assume a patch until the comparison with the previous version has ruled it out.
        let is_patch = core.transfers.may_patch(size);
        let holders = |predecessor| preferred(core, state, predecessor, (size, is_patch), request.replicas);
        let wish = Wish {
            owner: Some(core.me()),
            count: usize::from(request.replicas),
            size,
            holders: self.predecessor(state).map(holders).unwrap_or_default(),
            is_patch,
            tie: core.env.rng.next(),
            ..Wish::default()
        };
        let nodes = candidates(state, core.limits.repair_after);
        let live = place(&nodes, &wish).len();
        let need = usize::from(self.weakest_ack(state).needed(request.replicas));
        if live >= need {
            return Ok(wish);
        }
        let unable = unable(&nodes, &wish);
        let message = format!(
            "durability not reached: {} needs durable copies on {need} other nodes, and only {live} can take one{}",
            request.name,
            describe_unable(&unable)
        );
        if live + unable.full >= need {
            return Err(Error::new(Code::Durability, message).hint(FREE_SPACE));
        }
        let up = state.members.values().filter(|m| m.up && m.id != core.me()).count();
        Err(Error::new(Code::Durability, message)
            .hint(format!("{up} other nodes are up; see `cairn node ls`, add nodes{FEWER_REPLICAS}")))
    }

    fn register_step(&self, nth: u32) -> RequestId {
        self.step(&format!("register {nth}"))
    }

    /// Returns the step id for the registration. Skips ids whose remembered registration has since been freed.
    fn next_register(&self, state: &State) -> RequestId {
        let usable = |id: &RequestId| match state.answer(*id) {
            Some(Ok(Outcome::Registered { segment, .. })) => state.segments.contains_key(segment),
            _ => true,
        };
        let mut steps = (0..REGISTERS_MAX).map(|nth| self.register_step(nth));
        steps.find(usable).unwrap_or_else(|| self.register_step(0))
    }

    async fn register(&self, step: RequestId, deadline: Duration) -> Result<Target, Error> {
        let Self { core, request, .. } = self;
        core.storage.check_restored().await?;
        let (name, segment, owner, kind) =
            (request.name.clone(), SegmentId(core.env.uuid()), core.me(), request.kind);
        let register = |request| Command::Register { request, name: name.clone(), segment, owner, kind };
        let reply = propose_step(core, self.caller.who(), &request.name, step, deadline, register).await?;
        match errors::answer(core, &request.name, reply)? {
            Outcome::Registered { segment, epoch } => {
                Ok(Target { segment, registered: step, epoch, head: Version::NONE, new: true, keep: request.keep })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Refreshes the registration periodically, so that it does not expire before the first version is committed.
    async fn keep_name(&self, target: Target) -> ! {
        if target.head != Version::NONE {
            std::future::pending::<!>().await;
        }
        // A registration by an earlier request may be about to expire.
        let mut delay = if target.new { REFRESH_NAME_EVERY } else { Duration::ZERO };
        loop {
            self.core.env.clock.sleep(delay).await;
            delay = REFRESH_NAME_EVERY;
            // Do not register a name again that has been removed meanwhile.
            if self.core.now().state.segments.contains_key(&target.segment) {
                // A failure is harmless: the next refresh is still in time.
                if let Ok(taken) = self.register(target.registered, self.deadline()).await
                    && taken.segment != target.segment
                {
                    self.free_name(taken).await;
                }
            }
        }
    }

    /// Frees the name that this save registered. The collector deletes the copies.
    async fn free_name(&self, target: Target) {
        let core = &self.core;
        let deadline = self.deadline().max(core.env.clock.now() + UNREGISTER_TIMEOUT);
        // Without a quorum, the entry could be committed later, during a retry of this save. Let the registration
        // expire instead.
        if core.cluster.read(deadline).await.is_err() {
            return;
        }
        let request = until(core, self.step(&format!("unregister {}", target.segment)), deadline);
        let command = Command::Unregister { request, segment: target.segment, scope: Scope::IfEmpty };
        let _ = core.cluster.propose(command, deadline).await;
    }
}

/// Formats why nodes cannot take a copy, in parentheses. Empty if all of them can.
pub(super) fn describe_unable(unable: &Unable) -> String {
    let Unable { down, draining, full } = *unable;
    let reasons = [(down, "down"), (draining, "being drained"), (full, "out of space")];
    let parts: Vec<String> =
        reasons.iter().filter(|(count, _)| *count > 0).map(|(count, why)| format!("{count} {why}")).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}
