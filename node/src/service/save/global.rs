//! Saves with `--ack global`: the object is uploaded before the commit, and its manifest before the acknowledgement.
//! A history takes only committed versions, so its whole upload follows the commit.

use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error, Saved};
use cairn_store::archive::{Object, ObjectReceipt};
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::meta::State;
use cairn_store::plan::place::{Wish, place};
use cairn_store::segment::{Ack, Version};
use futures::FutureExt;

use super::Save;
use super::transfer::Replication;
use crate::cluster::planning::candidates;
use crate::core::Core;
use crate::global::GlobalError;
use crate::global::upload::deposit;
use crate::raft::rpc::{RemoteTask, Report};
use crate::service::history::retry_upload;
use crate::transfer::archive::archive;

impl Save {
    /// Checks that some node can write to global storage, before any data is copied. Otherwise each retry during an
    /// outage would leave a copy behind.
    ///
    /// # Errors
    /// No suitable node can.
    pub(super) async fn check_reached(&self, state: &State, wish: &Wish) -> Result<(), Error> {
        let core = &self.core;
        if self.request.ack != Ack::Global {
            return Ok(());
        }
        core.global.wait_for_first_check().await;
        if core.limits.layout.has_histories() && !core.global.is_writable_by(state, core.me()) {
            return Err(self.nobody_reaches("a history needs it on the node that saves"));
        }
        if core.global.is_writable_by(state, core.me()) || archivist_for(core, state, wish).is_some() {
            return Ok(());
        }
        Err(self.nobody_reaches("no node that can take a copy can reach it"))
    }

    /// Builds the error for unreachable global storage. This node's own error, if any, is more specific than `why`.
    fn nobody_reaches(&self, why: &str) -> Error {
        let own = self.core.global.reached().err().filter(|error| !matches!(error, GlobalError::Absent));
        let error = own.unwrap_or_else(|| GlobalError::Unreached(why.into()));
        error.not_reached(&self.request.name)
    }

    /// Uploads the version from this node or, if this node cannot reach global storage, from a holder that can.
    ///
    /// # Errors
    /// The upload failed. Nothing is committed.
    pub(super) async fn deposit(&self, transfer: &mut Replication) -> Result<Option<ObjectReceipt>, Error> {
        let Self { core, request, meter, .. } = self;
        if request.ack != Ack::Global || !core.limits.layout.has_objects() {
            return Ok(None);
        }
        let not_reached = |error: GlobalError| error.not_reached(&request.name);
        let holder = transfer.archivist().await?;
        let holder = holder.ok_or_else(|| self.nobody_reaches("no live holder can reach it"))?;
        // Slow global storage must not block other saves.
        transfer.release_permit();
        tracing::info!(name = %request.name, request = %request.request, by = %core.cluster.name_of(holder.node), "uploading to global storage");
        if holder.node == core.me() {
            let permit = meter.while_queued(&core.env, core.global.foreground_uploads.acquire());
            let _permit = transfer.keep_while(permit).await?;
            let done = transfer.keep_while(deposit(&core.global, holder.copy, core.limits.payload(), meter)).await?;
            core.global.record_upload(done.as_ref().map(drop));
            return done.map(Some).map_err(not_reached);
        }
        let task = core.remote_tasks.delegate(holder.node, RemoteTask::Deposit { copy: holder.copy });
        match transfer.keep_while(meter.while_queued(&core.env, task)).await? {
            Ok(Report::Deposited(receipt)) => Ok(Some(receipt)),
            Ok(other) => Err(not_reached(GlobalError::Unreached(format!("{other:?}")))),
            Err(error) => Err(not_reached(GlobalError::Unreached(error.message))),
        }
    }

    /// Confirms a committed version, or a later one, in its history.
    async fn flush_history(&self, state: &State, saved: &Saved) -> Result<(), Error> {
        let Self { core, request, meter, .. } = self;
        let flushed = match core.histories.as_ref().zip(state.segments.get(&saved.segment)) {
            Some((histories, segment)) => {
                let uploader = histories.uploader(segment);
                let flush = || uploader.flush().boxed();
                tokio::select! {
                    biased;
                    flushed = retry_upload(&core.env, request.wait, &uploader, &flush) => flushed,
                    never = meter.while_queued(&core.env, uploader.show_in(meter)) => never,
                }
            }
            None => Err(Error::new(Code::Conflict, "the name was removed, or this node has no global storage")),
        };
        flushed.map_err(|error| {
            let message =
                format!("version {} of {} is saved, but not in global storage: {error}", saved.version, saved.name);
            Error { message, ..error }.unknown()
        })
    }

    /// Returns `saved`. With `--ack global` or on a mirrored node, first makes sure that the version is published in global storage.
    ///
    /// # Errors
    /// The version is committed but not published. A retry of the same request may still succeed.
    pub(super) async fn archived(&self, saved: Saved) -> Result<Saved, Error> {
        if self.request.ack != Ack::Global && !self.core.histories.as_ref().is_some_and(|it| it.setup.is_mirrored()) {
            return Ok(saved);
        }
        let Self { core, request, meter, .. } = self;
        let state = core.cluster.read(self.deadline()).await.map_err(Error::unknown)?.state;
        if core.limits.layout.has_histories() {
            self.flush_history(&state, &saved).await?;
        }
        if !core.limits.layout.has_objects() || is_archived(&state, saved.segment, saved.version) {
            return Ok(Saved { archived: true, ..saved });
        }
        let done = match archivist(core, &state, saved.segment, saved.version) {
            Some(node) if node == core.me() => {
                let limits = core.limits.payload();
                archive(&core.transfers, saved.segment, saved.version, limits, meter).await.map_err(|e| e.to_string())
            }
            Some(node) => {
                let task = RemoteTask::Archive { segment: saved.segment, version: saved.version };
                let done = meter.while_queued(&core.env, core.remote_tasks.delegate(node, task)).await;
                done.map(drop).map_err(|error| error.message)
            }
            // The version has been removed meanwhile.
            None if !is_listed(&state, saved.segment, saved.version) => Ok(()),
            None => Err("no live holder can reach it".into()),
        };
        match done {
            Ok(()) => {
                let state = core.cluster.read(self.deadline()).await.map_err(Error::unknown)?.state;
                if is_archived(&state, saved.segment, saved.version) {
                    return Ok(Saved { archived: true, ..saved });
                }
                let Saved { name, version, .. } = &saved;
                let (why, hint) = if state.segments.contains_key(&saved.segment) {
                    ("a newer version replaced it and has not been archived", "save again with --ack global")
                } else {
                    ("the name was removed", "save again to register the name")
                };
                let what = format!(
                    "version {version} of {name} was saved, but is not or no longer in global storage: {why}"
                );
                Err(Error::new(Code::Conflict, what).hint(hint).unknown())
            }
            Err(why) => {
                let Saved { name, version, .. } = &saved;
                let what =
                    format!("version {version} of {} is saved, but not published in global storage: {why}", name);
                let hint =
                    format!("retry with the same --request-id ({}); see `cairn global status`", request.request);
                Err(Error::unavailable(what).hint(hint).unknown())
            }
        }
    }
}

/// Chooses a target that can upload its copy to global storage.
pub(super) fn archivist_for(core: &Core, state: &State, wish: &Wish) -> Option<NodeId> {
    let others = state.members.keys().copied().filter(|node| !core.global.is_writable_by(state, *node));
    let without = wish.without.iter().copied().chain(others).collect();
    place(&candidates(state, core.limits.repair_after), &Wish { count: 1, without, ..wish.clone() }).first().copied()
}

/// Whether the version is published in global storage or, if it has been removed, a newer version is.
fn is_archived(state: &State, segment: SegmentId, version: Version) -> bool {
    let newer =
        || state.archive(segment).is_some_and(|archive| archive.objects.range(version..).any(|(_, o)| o.is_whole()));
    state.object_of(segment, version).is_some_and(Object::is_whole)
        || (!is_listed(state, segment, version) && newer())
}

fn is_listed(state: &State, segment: SegmentId, version: Version) -> bool {
    state.version(segment, version).is_some()
}

/// Chooses a node that can reach global storage to finish archiving: this node, else a live holder, else any other.
fn archivist(core: &Arc<Core>, state: &State, segment: SegmentId, version: Version) -> Option<NodeId> {
    let record = state.version(segment, version)?;
    let reaches = |node: &NodeId| state.stays(*node) && core.global.is_writable_by(state, *node);
    let holders = record.durable().map(|copy| copy.node);
    let all = [core.me()].into_iter().chain(holders).chain(state.tiers.keys().copied());
    all.into_iter().find(reaches)
}
