//! Applies the reclaim policy of volumes whose claims were deleted.
//!
//! Kubernetes keeps a claim while a pod uses it, and Cairn keeps a segment while it is leased. The data of a static
//! volume is never deleted, and neither is a version that an operator has pinned. A volume outlives its pending copies.

use std::time::{Duration, SystemTime};

use cairn_client_protocol::api::history::RemoveIfUploaded;
use cairn_client_protocol::api::{self, Code};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

use super::aliases;
use super::attempts::Attempts;
use super::context::Context;
use crate::api::{Deletion, Error};
use crate::disposal::{Reclaim, plan, retain_command};
use crate::events::{Event, Subject};
use crate::names::{DISCARD_ANNOTATION, FINALIZER};
use crate::objects::{Claim, ObjectRef, Pod, Volume};
use crate::pending_copies;

/// Time for which a failed deletion is not reported, because the volume's last save may still be running.
const QUIET_WAIT: Duration = Duration::from_secs(20);

pub(super) async fn run(context: &Context<'_>) -> ! {
    let mut attempts = Attempts::default();
    loop {
        let claims = context.claims.objects().await;
        let volumes = context.volumes.objects().await;
        for volume in volumes.values() {
            if let Some(reclaim) = plan(volume, volumes.values(), SystemTime::now())
                && let Some(waited) = attempts.begin(&volume.metadata)
                && let Err(report) = delete(context, volume, reclaim).await
                && waited >= QUIET_WAIT
            {
                let event = Event::failure("VolumeFailedDelete", &report);
                context.kube.events().report(Subject::Volume(volume.metadata.reference()), event);
            }
            if let Some(claim) = volume.bound_claim().and_then(|claim| claims.get(&claim.uid))
                && claim.metadata.is_terminating()
                && attempts.begin(&claim.metadata).is_some()
                && let Err(error) = report_use(context, &claim.metadata.reference(), volume).await
            {
                tracing::warn!(%error, "cannot list the pods of a deleted claim");
            }
        }
        attempts.end_pass().await;
    }
}

async fn delete(context: &Context<'_>, volume: &Volume, reclaim: Reclaim) -> Result<(), Report> {
    let metadata = &volume.metadata;
    // A new claim of the same name may be about to continue the data, and the cache may lack its volume.
    let has_heir = reclaim.deletes_data() && has_heir(context, volume).await?;
    let (same, _) = context.api.list("", &[], |other: &Volume| other.segment() == volume.segment()).await?;
    let is_current = same.iter().any(|other| other.metadata.resource_version == metadata.resource_version);
    if has_heir || !is_current || plan(volume, same.iter(), SystemTime::now()) != Some(reclaim) {
        return Ok(());
    }
    if let Some(copy) = pending_copies::find(context.api, volume).await? {
        if reclaim.deletes_data() {
            report_hold(context, volume).await?;
        }
        return Err(Report::invalid(
            format!("{copy} waits for the data of this volume"),
            "see its events; this volume is deleted once no copy waits for it",
        ));
    }
    if same.len() == 1 {
        check_left(context, volume).await?;
    }
    if !reclaim.ends_history() {
        if metadata.is_terminating() {
            aliases::end_outdated(context, volume, &same).await?;
        } else {
            aliases::check_recorded(context, volume, &same).await?;
        }
    }
    if reclaim.deletes_data()
        && let Some(name) = volume.name()
    {
        match delete_unless_pinned(context, volume, &name, reclaim).await {
            // The object stays as a reminder, until the operator deletes it.
            Ok(false) if !metadata.is_terminating() => return Ok(()),
            Err(error) if error.code != Code::NotFound => return Err(error.into()),
            _ => {}
        }
        if reclaim == Reclaim::Everything {
            // Concurrent purges would fence each other.
            if !context.leads().await? {
                return Ok(());
            }
            let hint = "see `cairn global status`; to leave the history in the bucket, delete this volume";
            context.cairn.purge_history(&name, false).await.map_err(|error| error.hint(hint))?;
        }
    }
    if context.api.finalize(volume, FINALIZER).await? {
        context.api.delete::<Volume>(&metadata.reference(), Deletion::Graceful).await?;
    }
    Ok(())
}

/// Warns on the clones that keep a volume. The usual remedy for a clone that fails is to create it again, which would
/// end that hold.
async fn report_hold(context: &Context<'_>, volume: &Volume) -> Result<(), Error> {
    let Some(command) = retain_command(volume) else { return Ok(()) };
    let message = format!(
        "the source's claim is deleted, and deleting this claim before it is bound deletes that data. To keep it, first \
         run `{command}`, and then bind that volume to a new claim"
    );
    for clone in pending_copies::clones(context.api, volume).await? {
        context.kube.on_claim(&clone.metadata.reference(), Event::warning("SourceDeleted", message.clone()));
    }
    Ok(())
}

async fn has_heir(context: &Context<'_>, volume: &Volume) -> Result<bool, Error> {
    let Some(former) = volume.spec.claim_ref.as_ref().filter(|_| volume.is_followed_by_backup()) else {
        return Ok(false);
    };
    let claim = context.api.get::<Claim>(&former.namespace, &former.name).await?;
    Ok(claim.is_some_and(|claim| claim.spec.volume_name.is_empty()))
}

/// Keeps the object while a host retries its last save, because only the object can end that.
async fn check_left(context: &Context<'_>, volume: &Volume) -> Result<(), Report> {
    let Some(name) = volume.name() else { return Ok(()) };
    let owner = context.find(&name).await?.and_then(|segment| segment.lease.and(segment.summary.owner));
    owner.map_or(Ok(()), |owner| {
        let command = format!("kubectl annotate pv {} {DISCARD_ANNOTATION}=", volume.metadata.name);
        let hint = format!("make room for its last save there, or give that up with `{command}`");
        Err(Report::invalid(format!("{name} is still on {owner}"), hint))
    })
}

/// Returns whether the segment was deleted.
async fn delete_unless_pinned(
    context: &Context<'_>,
    volume: &Volume,
    name: &Name,
    reclaim: Reclaim,
) -> Result<bool, api::Error> {
    let Context { cairn, kube, .. } = context;
    let versions = cairn.show(name).await?.versions;
    let agent_pins = cairn.steering(name).await?.agent_pins;
    let pinned = versions.iter().filter(|it| it.pinned && !agent_pins.contains(&it.version));
    let pinned: Vec<_> = pinned.map(|it| it.version.to_string()).collect();
    if pinned.is_empty() {
        if reclaim != Reclaim::ObjectAndUploadedData {
            cairn.remove(cairn.new_request(), name, None).await?;
        } else if !remove_if_uploaded(context, name).await {
            let message = format!(
                "{name} outlives its volume, because the bucket may lack its newest version; a new claim continues it, and `cairn rm {name}` deletes it"
            );
            kube.events()
                .report(Subject::Volume(volume.metadata.reference()), Event::warning("NotBackedUp", message));
            return Ok(false);
        }
        tracing::info!(%name, volume = volume.metadata.name, "deleted the data of a released volume");
        return Ok(true);
    }
    let message = format!(
        "{name} outlives its claim, because it has pinned versions: {}; adopt it with a static volume, or delete it with \
         `cairn rm {name}`",
        pinned.join(", ")
    );
    kube.events().report(Subject::Volume(volume.metadata.reference()), Event::warning("VolumePinned", message));
    Ok(false)
}

/// Returns whether the segment was deleted. A failing bucket must not block the teardown of a cluster.
async fn remove_if_uploaded(context: &Context<'_>, name: &Name) -> bool {
    let cairn = context.cairn;
    let request = RemoveIfUploaded { request: cairn.new_request(), name: name.clone(), wait: cairn.wait_in_all() };
    cairn.send(&request).await.unwrap_or_else(|error| {
        tracing::warn!(%name, %error, "cannot delete the data of a deleted volume");
        error.code == Code::NotFound
    })
}

/// Warns that a deleted claim will disappear with its pod, while the data can still be kept.
async fn report_use(context: &Context<'_>, claim: &ObjectRef, volume: &Volume) -> Result<(), Error> {
    let is_user = |pod: &Pod| pod.uses(claim) && !pod.metadata.is_terminating();
    let (pods, _) = context.api.list(&claim.namespace, &[], is_user).await?;
    let Some(pod) = pods.first() else { return Ok(()) };
    let advice = match retain_command(volume) {
        Some(command) => format!("To keep its data, first run `{command}`"),
        None => format!("Its data stays in volume {}", volume.metadata.name),
    };
    let message = format!(
        "claim {} was deleted, and disappears when pod {} is deleted or moved. {advice}",
        claim.name, pod.metadata.name
    );
    let event = Event::warning("ClaimInUse", message);
    context.kube.on_pod(&pod.metadata.reference(), event.clone());
    context.kube.on_claim(claim, event);
    Ok(())
}
