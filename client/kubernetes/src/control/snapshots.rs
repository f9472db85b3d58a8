//! Serves each VolumeSnapshotContent, in place of the sidecar that other drivers have.
//!
//! A snapshot is a name of its own, so it outlives its claim and is not subject to the volume's retention.

use std::time::SystemTime;

use cairn_client_terminal::report::Report;
use cairn_store::archive::Policy;
use cairn_store::name::Name;
use serde_json::json;

use super::attempts::for_each;
use super::context::Context;
use super::copy::{self, Source, Target};
use crate::events::Event;
use crate::message::describe;
use crate::names::{self, SIZE_LABEL, SNAPSHOT_PREFIX};
use crate::objects::{Content, ObjectRef, Snapshot, Volume};
use crate::pending_copies::is_source_of_snapshot;
use crate::sharing::user_of;

/// The snapshot controller sets this finalizer, and the driver removes it.
const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// That controller sets this annotation when it deletes the VolumeSnapshot of a content.
const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";
const NANOS_PER_MILLI: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Take,
    /// Let the object disappear, and keep the segment.
    Release,
    Delete,
}

fn plan(content: &Content) -> Option<Task> {
    let Content { metadata, spec, status } = content;
    if !metadata.is_terminating() {
        return (!status.ready_to_use).then_some(Task::Take);
    }
    let is_unbound = metadata.annotation(BEING_DELETED).is_some() || spec.volume_snapshot_ref.uid.is_empty();
    // An operator may have named a volume, or any other directory.
    let is_deleted = spec.deletion_policy == "Delete" && handle(content).starts_with(SNAPSHOT_PREFIX);
    let task = if is_deleted { Task::Delete } else { Task::Release };
    (is_unbound && metadata.finalizers.iter().any(|finalizer| finalizer == FINALIZER)).then_some(task)
}

fn handle(Content { spec, status, .. }: &Content) -> String {
    let ObjectRef { namespace, name, uid } = &spec.volume_snapshot_ref;
    let known = status.snapshot_handle.as_ref().or(spec.source.snapshot_handle.as_ref());
    known.cloned().unwrap_or_else(|| names::snapshot_of(namespace, name, uid))
}

pub(super) async fn run(context: &Context<'_>) -> ! {
    let work = async |content: &Content| {
        if let Err(report) = serve(context, content).await {
            record_failure(context, content, &report).await;
        }
    };
    for_each(&context.contents, |content| plan(content).is_some(), work).await
}

async fn serve(context: &Context<'_>, content: &Content) -> Result<(), Report> {
    if !context.leads().await.unwrap_or(false) || !context.api.is_current(content).await? {
        return Ok(());
    }
    match (plan(content), names::parse(&handle(content))) {
        (Some(Task::Take), name) => return take(context, content, &name?).await,
        (Some(Task::Delete), Ok(name)) if is_disposable(context, content, &name).await? => {
            context.cairn.remove(context.cairn.new_request(), &name, None).await?;
        }
        _ => {}
    }
    Ok(context.api.finalize(content, FINALIZER).await.map(drop)?)
}

/// Returns whether a snapshot's segment exists, and no static volume or other content needs it. Fails for a pin.
async fn is_disposable(context: &Context<'_>, content: &Content, name: &Name) -> Result<bool, Report> {
    let is_twin = |other: &Content| other.metadata.uid != content.metadata.uid && handle(other) == name.as_str();
    let is_shared = context.contents.objects().await.values().any(is_twin)
        || context.volumes.objects().await.values().any(|volume| volume.segment() == Some(name.as_str()));
    let Some(segment) = context.find(name).await?.filter(|_| !is_shared) else { return Ok(false) };
    if segment.versions.iter().any(|version| version.pinned) {
        return Err(Report::invalid(
            format!("{name} is pinned"),
            "remove the pin, or give the content the policy Retain",
        ));
    }
    Ok(true)
}

async fn take(context: &Context<'_>, content: &Content, name: &Name) -> Result<(), Report> {
    if let Some(handle) = &content.spec.source.volume_handle {
        let volume = source_of(context, content, handle).await?;
        let volume = volume.as_ref();
        let size = volume.and_then(|volume| volume.spec.capacity.bytes());
        let deleted = || Report::invalid(format!("the claim of {handle} was deleted"), "delete this snapshot");
        let source = async { Ok(Source::Volume(volume.ok_or_else(deleted)?.clone().into())) };
        let replicas = volume.and_then(Volume::parameters).and_then(|parameters| parameters.replicas);
        // In a bucket, each snapshot would be a whole copy beside the volume's own history.
        let target = Target { name, uid: &content.metadata.uid, replicas, archive: Some(Policy::Never), size };
        copy::once(context, source, target).await?;
    }
    let segment = context.find(name).await?;
    let size = segment.as_ref().and_then(|segment| segment.labels.get(SIZE_LABEL)?.parse::<u64>().ok());
    let newest = segment.and_then(|mut segment| segment.versions.pop());
    let newest = newest
        .ok_or_else(|| Report::invalid(format!("{name} has no version"), "use a name that `cairn ls` shows"))?;
    let status = json!({
        "readyToUse": true,
        "snapshotHandle": name,
        "creationTime": newest.created.0.saturating_mul(NANOS_PER_MILLI),
        "restoreSize": size,
        "error": null,
    });
    Ok(context.api.patch_status(content, status).await.map(drop)?)
}

/// Returns the volume that the snapshot's claim had when the snapshot was created.
async fn source_of(context: &Context<'_>, content: &Content, handle: &str) -> Result<Option<Volume>, Report> {
    let ObjectRef { namespace, name, .. } = &content.spec.volume_snapshot_ref;
    let snapshot = context.api.get::<Snapshot>(namespace, name).await?;
    let volumes = context.volumes.objects().await;
    let released =
        || volumes.values().filter(|it| it.released_claim().is_some_and(|claim| claim.namespace == *namespace));
    // The snapshot controller may have waited for a later claim of the same name, and then names that claim's volume.
    let is_earlier = |volume: &&Volume| {
        volume.segment() != Some(handle) && snapshot.as_ref().is_some_and(|it| is_source_of_snapshot(volume, it))
    };
    let earlier = released().filter(is_earlier).min_by_key(|volume| volume.status.phase_since());
    let volume = earlier.or_else(|| user_of(handle, volumes.values()));
    // The content names only the segment, which a waiting volume in another namespace may have too.
    if volume.and_then(Volume::bound_claim).is_some_and(|claim| claim.namespace != *namespace) {
        let message = format!("a claim in another namespace uses {handle}");
        return Err(Report::invalid(message, "see the events of this snapshot's claim"));
    }
    Ok(volume.or_else(|| released().find(|volume| volume.segment() == Some(handle))).cloned())
}

/// Reports to the source's claim, and to the content, from which the snapshot controller copies the error.
async fn record_failure(context: &Context<'_>, content: &Content, report: &Report) {
    let message = describe(report);
    if let Some(volume) = &content.spec.source.volume_handle {
        let text = format!("snapshot {}: {message}", content.spec.volume_snapshot_ref.name);
        context.kube.on_volume(volume, Event::warning("SnapshotFailed", text));
    }
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let status = json!({ "readyToUse": content.status.ready_to_use, "error": { "message": message, "time": time } });
    // Each change of the object restarts its back-off.
    if content.status.error.message != message
        && let Err(error) = context.api.patch_status(content, status).await
    {
        tracing::warn!(%error, content = content.metadata.name, "cannot record the failure of a snapshot");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_deleted_only_by_policy_after_its_snapshot_and_only_if_it_is_one() {
        for (facts, expected) in [
            ("", Some(Task::Take)),
            ("ready", None),
            ("ready deleted", None),
            ("ready deleted unbound", Some(Task::Delete)),
            ("deleted unbound", Some(Task::Delete)),
            ("ready deleted unbound retain", Some(Task::Release)),
            ("ready deleted unbound foreign", Some(Task::Release)),
        ] {
            let has = |fact| facts.contains(fact);
            let content = json!({
                "metadata": {
                    "finalizers": [FINALIZER],
                    "annotations": if has("unbound") { json!({ BEING_DELETED: "yes" }) } else { json!({}) },
                    "deletionTimestamp": has("deleted").then_some("2026-01-01T00:00:00Z"),
                },
                "spec": {
                    "deletionPolicy": if has("retain") { "Retain" } else { "Delete" },
                    "source": { "snapshotHandle": has("foreign").then_some("shop/db") },
                    "volumeSnapshotRef": { "uid": "1" },
                },
                "status": { "readyToUse": has("ready") },
            });
            assert_eq!(plan(&serde_json::from_value(content).unwrap()), expected, "{facts}");
        }
    }
}
