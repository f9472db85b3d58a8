//! Decides what remains of a volume whose claim was deleted, without IO.

use crate::names::{DRIVER, FINALIZER, PROVISIONED_BY};
use crate::objects::Volume;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reclaim {
    /// Delete the PersistentVolume, and keep the segment.
    Object,
    ObjectAndData,
}

/// Decides what to delete. `all` are Cairn's volumes, one of which may have adopted the same segment.
pub(crate) fn plan<'a>(volume: &Volume, mut all: impl Iterator<Item = &'a Volume>) -> Option<Reclaim> {
    let metadata = &volume.metadata;
    let has_finalizer = metadata.finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    if volume.status.phase == "Bound" || metadata.is_terminating() && !has_finalizer {
        return None;
    }
    if volume.status.phase == "Released"
        && volume.spec.persistent_volume_reclaim_policy == "Delete"
        && metadata.annotation(PROVISIONED_BY) == Some(DRIVER)
        // An operator clears the uid to bind the volume again, and the phase follows only later.
        && volume.spec.claim_ref.as_ref().is_some_and(|claim| !claim.uid.is_empty())
    {
        let is_shared = all.any(|other| other.metadata.uid != metadata.uid && other.segment() == volume.segment());
        return Some(if is_shared { Reclaim::Object } else { Reclaim::ObjectAndData });
    }
    metadata.is_terminating().then_some(Reclaim::Object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(phase: &str, policy: &str, is_deleted: bool) -> Volume {
        let object = json!({
            "metadata": {
                "annotations": { PROVISIONED_BY: DRIVER },
                "finalizers": [FINALIZER],
                "deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z"),
            },
            "spec": {
                "csi": { "driver": DRIVER, "volumeHandle": "db" },
                "claimRef": { "uid": "1" },
                "persistentVolumeReclaimPolicy": policy,
            },
            "status": { "phase": phase },
        });
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn data_is_deleted_only_after_its_claim_and_only_by_policy() {
        for (phase, policy, is_deleted, expected) in [
            ("Pending", "Delete", false, None),
            ("Bound", "Delete", false, None),
            ("Bound", "Delete", true, None),
            ("Released", "Delete", false, Some(Reclaim::ObjectAndData)),
            ("Released", "Delete", true, Some(Reclaim::ObjectAndData)),
            ("Released", "Retain", false, None),
            ("Released", "Retain", true, Some(Reclaim::Object)),
            ("Available", "Delete", true, Some(Reclaim::Object)),
        ] {
            let volume = volume(phase, policy, is_deleted);
            assert_eq!(plan(&volume, [&volume].into_iter()), expected, "{phase} {policy} {is_deleted}");
        }
    }

    #[test]
    fn data_of_a_static_adopted_or_rebound_volume_is_kept() {
        let mut released = volume("Released", "Delete", false);
        let mut adopter = released.clone();
        adopter.metadata.uid = "static".into();
        adopter.metadata.annotations.clear();
        assert_eq!(plan(&adopter, [&adopter].into_iter()), None);
        assert_eq!(plan(&released, [&released, &adopter].into_iter()), Some(Reclaim::Object));
        released.spec.claim_ref = None;
        assert_eq!(plan(&released, [&released].into_iter()), None);
    }
}
