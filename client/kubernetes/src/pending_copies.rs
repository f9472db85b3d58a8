//! Finds the clones and snapshots that were requested together with the deletion of their source's claim.
//!
//! One change of the manifests may add a clone and delete its source. The released volume then stays until the copy is
//! complete or deleted. A finalizer on the claim would come too late, and would block its namespace after an
//! uninstallation.

use std::time::Duration;

use crate::api::{Api, Error};
use crate::names::{DRIVER, SOURCE_ANNOTATION};
use crate::objects::{Claim, Content, Metadata, ObjectRef, Resource, Snapshot, Volume};

/// Time after a volume's release in which a new clone still gets its data. Argo CD prunes before it creates.
pub(crate) const LATE_CLONE_MAX: Duration = Duration::from_secs(20);

/// Describes one copy that waits for a released volume. It asks the API server, because a cache may lack that copy.
pub(crate) async fn find(api: &Api, volume: &Volume) -> Result<Option<String>, Error> {
    let Some(ObjectRef { namespace, .. }) = volume.released_claim() else { return Ok(None) };
    // The snapshot controller creates no content while the claim is missing.
    let is_unready = |snapshot: &Snapshot| {
        !snapshot.status.ready_to_use
            && !snapshot.metadata.is_terminating()
            && is_source_of_snapshot(volume, snapshot)
    };
    match first(api, namespace, is_unready).await? {
        Some(snapshot) => Ok(Some(format!("the snapshot {namespace}/{}", snapshot.metadata.name))),
        None => find_begun(api, volume).await,
    }
}

/// Works like [`find`], for the copies that Cairn can complete without a new claim of the former name.
pub(crate) async fn find_begun(api: &Api, volume: &Volume) -> Result<Option<String>, Error> {
    let Some(ObjectRef { namespace, .. }) = volume.released_claim() else { return Ok(None) };
    if let Some(clone) = clones(api, volume).await?.first() {
        return Ok(Some(format!("the clone {namespace}/{}", clone.metadata.name)));
    }
    let is_untaken = |Content { metadata, spec, status }: &Content| {
        let has_source = spec.driver == DRIVER && spec.source.volume_handle.as_deref() == volume.segment();
        has_source
            && spec.volume_snapshot_ref.namespace == *namespace
            && !status.ready_to_use
            && !metadata.is_terminating()
    };
    let content = first(api, "", is_untaken).await?;
    Ok(content.map(|content| format!("the snapshot {namespace}/{}", content.spec.volume_snapshot_ref.name)))
}

/// Returns the clones that wait for a released volume.
pub(crate) async fn clones(api: &Api, volume: &Volume) -> Result<Vec<Claim>, Error> {
    let Some(ObjectRef { namespace, .. }) = volume.released_claim() else { return Ok(Vec::new()) };
    all(api, namespace, |claim| is_pending(claim) && is_source_of(volume, claim)).await
}

/// Returns whether a snapshot names the claim that a volume has, or had when the snapshot was created.
pub(crate) fn is_source_of_snapshot(volume: &Volume, snapshot: &Snapshot) -> bool {
    is_meant(volume, &snapshot.metadata, &snapshot.spec.source.persistent_volume_claim_name, Duration::ZERO)
}

/// Returns whether a claim is a clone of the claim that a volume has, or had until shortly before the clone's creation.
pub(crate) fn is_source_of(volume: &Volume, clone: &Claim) -> bool {
    clone.spec.data_source_ref.as_ref().is_some_and(|source| {
        source.is_claim()
            && source.name != clone.metadata.name
            && is_meant(volume, &clone.metadata, &source.name, LATE_CLONE_MAX)
    })
}

/// Returns whether a clone was created after the volume's release. It may then mean a new claim of the same name.
pub(crate) fn is_late(volume: &Volume, clone: &Claim) -> bool {
    volume.released_claim().is_some() && clone.metadata.created() > volume.status.phase_since()
}

/// Returns whether a request that names a claim in its own namespace means this volume.
fn is_meant(volume: &Volume, request: &Metadata, claim: &str, delay_max: Duration) -> bool {
    let was_in_time =
        || volume.status.phase_since().is_some_and(|release| request.created() <= Some(release + delay_max));
    let known = volume.bound_claim().or_else(|| volume.released_claim().filter(|_| was_in_time()));
    known.is_some_and(|known| known.namespace == request.namespace && known.name == claim)
}

/// Returns whether Cairn may still have to fill a claim.
fn is_pending(claim: &Claim) -> bool {
    claim.spec.volume_name.is_empty()
        && !claim.metadata.is_terminating()
        && claim.provisioner().is_none_or(|provisioner| provisioner == DRIVER)
        && claim.metadata.annotation(SOURCE_ANNOTATION) != Some("ignore")
}

async fn first<T: Resource>(api: &Api, namespace: &str, keep: impl Fn(&T) -> bool) -> Result<Option<T>, Error> {
    Ok(all(api, namespace, keep).await?.into_iter().next())
}

async fn all<T: Resource>(api: &Api, namespace: &str, keep: impl Fn(&T) -> bool) -> Result<Vec<T>, Error> {
    match api.list(namespace, &[], keep).await {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        listed => Ok(listed?.0),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn released_volume_is_the_source_of_clones_that_were_created_until_shortly_after_its_release() {
        for (facts, expected) in [
            ("", true),
            ("shortly-after", true),
            ("later", false),
            ("later bound", true),
            ("elsewhere", false),
            ("successor", false),
            ("of-a-snapshot", false),
        ] {
            let choose = |fact, then, otherwise| if facts.contains(fact) { then } else { otherwise };
            let volume = json!({
                "metadata": {},
                "spec": { "claimRef": { "namespace": "shop", "name": "old", "uid": "1" } },
                "status": {
                    "phase": choose("bound", "Bound", "Released"),
                    "lastPhaseTransitionTime": "2027-01-01T00:00:05Z",
                },
            });
            let second = choose("later", "26", choose("shortly-after", "25", "04"));
            let clone = json!({
                "metadata": {
                    "namespace": choose("elsewhere", "other", "shop"),
                    "name": choose("successor", "old", "new"),
                    "creationTimestamp": format!("2027-01-01T00:00:{second}Z"),
                },
                "spec": { "dataSourceRef": {
                    "kind": choose("of-a-snapshot", "VolumeSnapshot", "PersistentVolumeClaim"),
                    "name": "old",
                } },
            });
            let (volume, clone) = (serde_json::from_value(volume).unwrap(), serde_json::from_value(clone).unwrap());
            assert_eq!(is_source_of(&volume, &clone), expected, "{facts}");
        }
    }
}
