//! Raises the size of a volume to that of its claim. The volume's host follows it, so the pod keeps running.

use serde_json::json;

use super::attempts::for_each;
use super::context::Context;
use crate::api::Error;
use crate::events::Event;
use crate::objects::Claim;
use crate::room;

pub(super) async fn run(context: &Context<'_>) -> ! {
    for_each(&context.claims, Claim::must_grow, async |claim| {
        if let Err(error) = expand(context, claim).await {
            context
                .kube
                .on_claim(&claim.metadata.reference(), Event::warning("VolumeResizeFailed", error.to_string()));
        }
    })
    .await
}

async fn expand(context: &Context<'_>, claim: &Claim) -> Result<(), Error> {
    let Context { api, kube, .. } = context;
    let reference = claim.metadata.reference();
    let volumes = context.volumes.objects().await;
    let Some(volume) = volumes.values().find(|volume| volume.bound_claim() == Some(&reference)) else {
        return Ok(());
    };
    let size = &claim.spec.resources.requests;
    let has_size = volume.spec.capacity.bytes() >= size.bytes()
        || api.patch(volume, json!({ "spec": { "capacity": size } })).await?;
    if has_size && api.patch_status(claim, json!({ "capacity": size })).await? {
        kube.on_claim(
            &reference,
            Event::normal("VolumeResizeSuccessful", format!("the size is now {}", size.storage)),
        );
        warn_if_too_large(context, claim).await;
    }
    Ok(())
}

/// Warns of a claim that no host could save once it is full.
pub(super) async fn warn_if_too_large(context: &Context<'_>, claim: &Claim) {
    let largest = context.members().await.unwrap_or_default().values().map(|member| member.capacity).max();
    if let Some((size, largest)) = claim.spec.resources.requests.bytes().zip(largest)
        && let Some(event) = room::judge_claim(size, largest)
    {
        context.kube.on_claim(&claim.metadata.reference(), event);
    }
}
