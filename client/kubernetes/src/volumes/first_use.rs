//! Lets a volume start empty only once.
//!
//! A name without a version is either new or lost, for example after `cairn rm`. Cairn cannot distinguish the two, so the
//! PersistentVolume is annotated after version 1 is saved, and before a pod can write.

use serde_json::json;

use crate::agent::directory::Pod;
use crate::agent::spec::Spec;
use crate::agent::target;
use crate::api::Api;
use crate::names::USED_ANNOTATION;
use crate::objects::Volume;

/// Attempts to annotate a volume. The host adds its name at about the same time.
const ATTEMPTS_MAX: u32 = 3;

/// Returns the reason why a volume without a version must not start empty.
pub(super) async fn obstacle(api: &Api, spec: &Spec) -> anyhow::Result<Option<String>> {
    let name = spec.name.as_str();
    if !spec.parameters.may_create {
        return Ok(Some(format!(
            "the cluster has no version of {name}; set volumeHandle to a name that `cairn ls` shows, import it from \
             the bucket with `cairn global adopt {name}`, or add create: \"true\" to volumeAttributes"
        )));
    }
    let (volumes, _) = api.list("", &[], |volume: &Volume| volume.segment() == Some(name)).await?;
    anyhow::ensure!(!volumes.is_empty(), "no PersistentVolume has the volumeHandle {name}");
    if let Some(volume) = volumes.iter().find(|volume| volume.is_used()) {
        return Ok(Some(format!(
            "the volume has been used, but the cluster has no version of {name}; restore it with `cairn save {name} \
             DIRECTORY` or `cairn global adopt {name}`, or start empty with `kubectl annotate pv {} {USED_ANNOTATION}-`",
            volume.metadata.name
        )));
    }
    Ok(None)
}

/// Annotates the PersistentVolume that is about to be published to `pod`.
pub(super) async fn record(api: &Api, pod: &Pod) -> anyhow::Result<()> {
    let name = target::volume_name(&pod.target).unwrap_or_default().to_string_lossy();
    for _ in 0..ATTEMPTS_MAX {
        let Some(volume) = api.get::<Volume>("", &name).await? else {
            anyhow::bail!("the PersistentVolume {name} does not exist");
        };
        if volume.is_used() || api.annotate(&volume, json!({ USED_ANNOTATION: "true" })).await? {
            return Ok(());
        }
    }
    anyhow::bail!("the PersistentVolume {name} keeps changing; wait for the next attempt")
}
