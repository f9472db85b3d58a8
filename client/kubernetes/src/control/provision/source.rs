//! Finds the snapshot or the claim with whose data a new claim begins. Both must be in its own namespace.

use cairn_client_terminal::report::Report;
use cairn_store::segment::Version;
use indicatif::HumanBytes;

use crate::api::Api;
use crate::control::copy::Source;
use crate::names::{self, DRIVER, SOURCE_ANNOTATION};
use crate::objects::{Claim, Content, DataSource, Metadata, Resource, Snapshot, Volume};
use crate::pending_copies::{is_late, is_source_of};

/// A source with its size in bytes, if that is known.
type Found = (Source, Option<u64>);

/// Returns the source that a claim names, if any.
pub(super) fn wanted(Claim { metadata, spec, .. }: &Claim) -> Result<Option<&DataSource>, Report> {
    let source = spec.data_source_ref.as_ref();
    let is_foreign = |source: &DataSource| source.namespace.as_ref().is_some_and(|it| *it != metadata.namespace);
    if metadata.annotation(SOURCE_ANNOTATION) == Some("ignore") {
        return Ok(None);
    }
    if source.map_or(metadata.had_source, is_foreign) {
        let hint = format!(
            "correct it, and create the claim again in the namespace of its source; to go on without that data, annotate \
             the claim with {SOURCE_ANNOTATION}=ignore"
        );
        return Err(Report::invalid("the claim's source has a namespace, or a wrong apiGroup or kind", hint));
    }
    Ok(source)
}

/// Looks a source up. `replaced` is the version that the claim would have without it.
pub(super) async fn find(
    api: &Api,
    claim: &Claim,
    wanted: &DataSource,
    replaced: Option<Version>,
) -> Result<Source, Report> {
    // A manifest may still name the source from which its volume began long ago.
    if let Some(replaced) = replaced.filter(|_| claim.metadata.annotation(SOURCE_ANNOTATION) != Some("use")) {
        let hint = format!("annotate the claim with {SOURCE_ANNOTATION}=use, or with {SOURCE_ANNOTATION}=ignore");
        return Err(Report::invalid(
            format!("the dataSource would replace version {replaced} of an earlier claim"),
            hint,
        ));
    }
    let DataSource { api_group, kind, name, .. } = wanted;
    let (source, size) = match (api_group.as_deref().unwrap_or_default(), kind.as_str()) {
        _ if wanted.is_claim() => of_claim(api, claim, wanted).await?,
        ("snapshot.storage.k8s.io", "VolumeSnapshot") => of_snapshot(api, &get(api, claim, wanted).await?).await?,
        _ => {
            let hint = "wait for its populator, or name a VolumeSnapshot or a PersistentVolumeClaim";
            return Err(Report::invalid(
                format!("Cairn does not fill a claim from a dataSource of kind {kind}"),
                hint,
            ));
        }
    };
    let requests = &claim.spec.resources.requests;
    match size.filter(|size| requests.bytes() < Some(*size)).map(HumanBytes) {
        Some(size) => Err(Report::invalid(
            format!("the claim requests {}, but its source {name} has a size of {size}", requests.storage),
            "create the claim again with at least that size",
        )),
        None => Ok(source),
    }
}

async fn get<T: Resource>(api: &Api, claim: &Claim, DataSource { kind, name, .. }: &DataSource) -> Result<T, Report> {
    let namespace = &claim.metadata.namespace;
    api.get(namespace, name).await?.ok_or_else(|| {
        let hint = "create it, or create the claim again with a source in this namespace, or with none";
        Report::invalid(format!("the {kind} {name} does not exist in namespace {namespace}"), hint)
    })
}

async fn of_claim(api: &Api, clone: &Claim, wanted: &DataSource) -> Result<Found, Report> {
    let (volumes, _) = api.list("", &[], |volume: &Volume| is_source_of(volume, clone)).await?;
    let current = api.get::<Claim>(&clone.metadata.namespace, &wanted.name).await?;
    let Some(volume) = choose_volume(volumes, clone, current.as_ref()) else {
        get::<Claim>(api, clone, wanted).await?;
        return Err(not_ready(&wanted.name));
    };
    if volume.segment().is_none() {
        return Err(of_other_driver(&wanted.name));
    }
    let size = volume.spec.capacity.bytes();
    Ok((Source::Volume(volume.into()), size))
}

/// Chooses among the present and former volumes of the claim that a clone names. `current` has that name now.
fn choose_volume(mut volumes: Vec<Volume>, clone: &Claim, current: Option<&Claim>) -> Option<Volume> {
    // A late clone means a new claim of that name only if that came first.
    let came_first = |object: &Metadata| object.created() <= clone.metadata.created();
    let means_successor = current.is_some_and(|claim| came_first(&claim.metadata))
        || volumes.iter().any(|volume| !is_late(volume, clone) && came_first(&volume.metadata));
    let is_former = |volume: &Volume| means_successor && is_late(volume, clone);
    // A claim that continues the former volume waits for the clone, so the clone must not wait for that claim.
    volumes.retain(|volume| !is_former(volume) || volume.is_followed_by_backup());
    // Otherwise a released volume goes before that of a later claim with the same name.
    volumes.into_iter().min_by_key(|it| (is_former(it), it.bound_claim().is_some(), it.status.phase_since()))
}

async fn of_snapshot(api: &Api, snapshot: &Snapshot) -> Result<Found, Report> {
    let reference = snapshot.metadata.reference();
    let content = api.get::<Content>("", &snapshot.status.bound_volume_snapshot_content_name).await?;
    // A user can name any content, but cannot make it refer back.
    let content = content.filter(|it| it.spec.volume_snapshot_ref == reference && it.status.ready_to_use);
    let Content { spec, status, .. } = content.ok_or_else(|| not_ready(&reference.name))?;
    if spec.driver != DRIVER {
        return Err(of_other_driver(&reference.name));
    }
    Ok((Source::Snapshot(names::parse(&status.snapshot_handle.unwrap_or_default())?), status.restore_size))
}

fn not_ready(name: &str) -> Report {
    Report::invalid(format!("the source {name} is not ready"), "wait, or see its events")
}

fn of_other_driver(name: &str) -> Report {
    Report::invalid(format!("the source {name} belongs to another driver"), "copy its files with a pod instead")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn time(second: u8) -> String {
        format!("2027-01-01T00:00:0{second}Z")
    }

    fn claim(created: u8) -> Claim {
        serde_json::from_value(json!({ "metadata": { "creationTimestamp": time(created) }, "spec": {} })).unwrap()
    }

    fn volume(name: &str, created: u8, phase: &str, since: u8, parameters: &Value) -> Volume {
        let object = json!({
            "metadata": { "name": name, "creationTimestamp": time(created) },
            "spec": { "csi": { "driver": DRIVER, "volumeAttributes": parameters }, "claimRef": { "uid": "1" } },
            "status": { "phase": phase, "lastPhaseTransitionTime": time(since) },
        });
        serde_json::from_value(object).unwrap()
    }

    /// The former claim is deleted at second 2. A new one with its name is created at second 4, if at all.
    #[test]
    fn clone_gets_the_volume_of_the_claim_that_was_created_last_before_it() {
        for (cloned, facts, expected) in [
            (1, "", Some("former")),
            (3, "", Some("former")),
            (1, "claim bound", Some("former")),
            (3, "claim bound", Some("former")),
            (5, "claim bound", Some("new")),
            (5, "claim bound restore", Some("new")),
            (5, "claim", None),
            (5, "claim restore", Some("former")),
        ] {
            let parameters = if facts.contains("restore") { json!({ "restore": "auto" }) } else { json!({}) };
            let mut volumes = vec![volume("former", 0, "Released", 2, &parameters)];
            volumes.extend(facts.contains("bound").then(|| volume("new", 4, "Bound", 4, &parameters)));
            let current = facts.contains("claim").then(|| claim(4));
            let chosen = choose_volume(volumes, &claim(cloned), current.as_ref());
            assert_eq!(chosen.map(|volume| volume.metadata.name).as_deref(), expected, "{cloned} {facts}");
        }
    }
}
