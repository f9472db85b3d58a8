//! Ends the retries of the last save of a deleted or discarded volume.
//!
//! A host keeps a volume's files and lease until they are saved, which a full disk can prevent for ever.

use std::time::SystemTime;

use cairn_store::name::Name;
use serde_json::json;

use crate::disposal::{self, Reclaim};
use crate::handle::Kubernetes;
use crate::names::DISCARD_ANNOTATION;
use crate::objects::Volume;
use crate::pending_copies;

/// Returns whether the unsaved files of a volume without pods may be deleted. An annotation permits that only once.
pub(super) async fn take_permission(kube: &Kubernetes, name: &Name, has_failed: bool) -> bool {
    let has_name = |volume: &Volume| volume.segment() == Some(name.as_str());
    let cached = kube.volumes().known().unwrap_or_default();
    let cached: Vec<_> = cached.values().filter(|volume| has_name(volume)).cloned().collect();
    if has_failed && let Some(volume) = cached.iter().find(|it| it.metadata.annotation(DISCARD_ANNOTATION).is_some())
    {
        return kube.api().annotate(volume, json!({ DISCARD_ANNOTATION: null })).await.unwrap_or(false);
    }
    if to_be_deleted(&cached).is_none() {
        return false;
    }
    // The cache may have missed a change of the policy.
    let Ok((current, _)) = kube.api().list("", &[], has_name).await else { return false };
    let Some(volume) = to_be_deleted(&current) else { return false };
    matches!(pending_copies::find(kube.api(), volume).await, Ok(None))
}

fn to_be_deleted(volumes: &[Volume]) -> Option<&Volume> {
    let plan = |volume| disposal::plan(volume, volumes.iter(), SystemTime::now());
    volumes.iter().find(|volume| plan(volume).is_some_and(Reclaim::ends_history))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{DRIVER, FINALIZER, PROVISIONED_BY};

    #[test]
    fn last_save_of_a_deleted_volume_is_given_up_only_if_no_claim_can_continue_it() {
        for (parameters, expected) in [
            (json!({}), true),
            (json!({ "keepDeleted": "1h" }), true),
            (json!({ "restore": "auto" }), false),
            (json!({ "restore": "auto", "keepDeleted": "1h" }), false),
        ] {
            let volume = json!({
                "metadata": {
                    "annotations": { PROVISIONED_BY: DRIVER },
                    "finalizers": [FINALIZER],
                    "deletionTimestamp": "2027-01-01T00:00:00Z",
                },
                "spec": {
                    "csi": { "driver": DRIVER, "volumeHandle": "db", "volumeAttributes": parameters },
                    "claimRef": { "uid": "1" },
                    "persistentVolumeReclaimPolicy": "Delete",
                },
                "status": { "phase": "Released" },
            });
            assert_eq!(to_be_deleted(&[serde_json::from_value(volume).unwrap()]).is_some(), expected, "{parameters}");
        }
    }
}
