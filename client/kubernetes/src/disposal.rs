//! Decides what remains of a volume whose claim was deleted, without IO.

use std::time::SystemTime;

use serde_json::json;

use crate::names::{DRIVER, FINALIZER, PROVISIONED_BY};
use crate::objects::Volume;
use crate::pending_copies::LATE_CLONE_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reclaim {
    /// Delete the PersistentVolume, and keep the segment.
    Object,
    /// Also delete the segment if the bucket has its newest version, from which a later claim continues.
    ObjectAndUploadedData,
    ObjectAndData,
    /// Also delete the history in global storage.
    Everything,
}

impl Reclaim {
    pub(crate) fn deletes_data(self) -> bool {
        self != Self::Object
    }

    /// Returns whether no later claim continues the data, so that unsaved files are worthless.
    pub(crate) fn ends_history(self) -> bool {
        matches!(self, Self::ObjectAndData | Self::Everything)
    }
}

/// Decides what to delete. `all` are Cairn's volumes, one of which may have adopted the same segment.
pub(crate) fn plan<'a>(
    volume: &Volume,
    mut all: impl Iterator<Item = &'a Volume>,
    now: SystemTime,
) -> Option<Reclaim> {
    let metadata = &volume.metadata;
    let has_finalizer = metadata.finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    if volume.status.phase == "Bound" || metadata.is_terminating() && !has_finalizer {
        return None;
    }
    if volume.released_claim().is_some()
        && volume.spec.persistent_volume_reclaim_policy == "Delete"
        && metadata.annotation(PROVISIONED_BY) == Some(DRIVER)
    {
        let awaits_clones = volume.status.phase_since().is_some_and(|release| now < release + LATE_CLONE_MAX);
        if awaits_clones && !metadata.is_terminating() {
            return None;
        }
        let is_shared = all.any(|other| other.metadata.uid != metadata.uid && other.segment() == volume.segment());
        return if is_shared { Some(Reclaim::Object) } else { plan_deletion(volume, now) };
    }
    metadata.is_terminating().then_some(Reclaim::Object)
}

/// Returns the command that lets a volume outlive its claim, unless its policy already does so.
pub(crate) fn retain_command(volume: &Volume) -> Option<String> {
    let patch = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
    (volume.spec.persistent_volume_reclaim_policy == "Delete")
        .then(|| format!("kubectl patch pv {} -p '{patch}'", volume.metadata.name))
}

/// Applies the policy `Delete`. An operator who deletes the PersistentVolume ends the period of `keepDeleted`.
fn plan_deletion(volume: &Volume, now: SystemTime) -> Option<Reclaim> {
    let Some(parameters) = volume.parameters() else { return Some(Reclaim::Object) };
    let Some(period) = parameters.keep_deleted else {
        return Some(if parameters.restore.is_some() { Reclaim::Object } else { Reclaim::ObjectAndData });
    };
    // The teardown of a cluster deletes its volumes, and must leave their backups.
    if volume.metadata.is_terminating() {
        return Some(if parameters.restore.is_some() {
            Reclaim::ObjectAndUploadedData
        } else {
            Reclaim::ObjectAndData
        });
    }
    let age = volume.status.phase_since().and_then(|since| now.duration_since(since).ok());
    (age >= Some(period)).then_some(Reclaim::Everything)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use serde_json::Value;

    use super::*;

    fn in_an_hour() -> SystemTime {
        UNIX_EPOCH + Duration::from_hours(1)
    }

    fn volume(phase: &str, policy: &str, is_deleted: bool) -> Volume {
        volume_with(phase, policy, is_deleted, &json!({}))
    }

    fn volume_with(phase: &str, policy: &str, is_deleted: bool, parameters: &Value) -> Volume {
        let object = json!({
            "metadata": {
                "annotations": { PROVISIONED_BY: DRIVER },
                "finalizers": [FINALIZER],
                "deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z"),
            },
            "spec": {
                "csi": { "driver": DRIVER, "volumeHandle": "db", "volumeAttributes": parameters },
                "claimRef": { "uid": "1" },
                "persistentVolumeReclaimPolicy": policy,
            },
            "status": { "phase": phase, "lastPhaseTransitionTime": "1970-01-01T00:00:00Z" },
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
            assert_eq!(plan(&volume, [&volume].into_iter(), in_an_hour()), expected, "{phase} {policy} {is_deleted}");
        }
    }

    #[test]
    fn released_volume_waits_for_a_late_clone_unless_it_is_deleted() {
        for (is_deleted, expected) in [(false, None), (true, Some(Reclaim::ObjectAndData))] {
            let volume = volume("Released", "Delete", is_deleted);
            assert_eq!(plan(&volume, [&volume].into_iter(), UNIX_EPOCH + LATE_CLONE_MAX / 2), expected);
        }
    }

    #[test]
    fn data_of_a_static_adopted_or_rebound_volume_is_kept() {
        let mut released = volume("Released", "Delete", false);
        let mut adopter = released.clone();
        adopter.metadata.uid = "static".into();
        adopter.metadata.annotations.clear();
        assert_eq!(plan(&adopter, [&adopter].into_iter(), in_an_hour()), None);
        assert_eq!(plan(&released, [&released, &adopter].into_iter(), in_an_hour()), Some(Reclaim::Object));
        released.spec.claim_ref = None;
        assert_eq!(plan(&released, [&released].into_iter(), in_an_hour()), None);
    }

    #[test]
    fn parameters_keep_the_data_of_a_deleted_claim() {
        for (parameters, is_deleted, expected) in [
            (json!({ "keepDeleted": "2h" }), false, None),
            (json!({ "keepDeleted": "2h" }), true, Some(Reclaim::ObjectAndData)),
            (json!({ "keepDeleted": "1h" }), false, Some(Reclaim::Everything)),
            (json!({ "keepDeleted": "1h" }), true, Some(Reclaim::ObjectAndData)),
            (json!({ "restore": "auto" }), false, Some(Reclaim::Object)),
            (json!({ "restore": "auto", "keepDeleted": "1h" }), false, Some(Reclaim::Everything)),
            (json!({ "restore": "auto", "keepDeleted": "2h" }), true, Some(Reclaim::ObjectAndUploadedData)),
            (json!({ "ofALaterRelease": "" }), false, Some(Reclaim::Object)),
        ] {
            let volume = volume_with("Released", "Delete", is_deleted, &parameters);
            assert_eq!(plan(&volume, [&volume].into_iter(), in_an_hour()), expected, "{parameters} {is_deleted}");
        }
    }
}
