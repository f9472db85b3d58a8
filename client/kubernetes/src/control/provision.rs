//! Creates a PersistentVolume for each claim of a Cairn class. The segment is registered when a pod first uses it.

use std::convert::Infallible;

use serde_json::{Value, json};

use super::attempts::Attempts;
use super::context::Context;
use crate::api::Error;
use crate::events::Event;
use crate::names::{DRIVER, ELSEWHERE_PREFIX, FINALIZER, MEMBER_LABEL, PROVISIONED_BY};
use crate::objects::{Claim, Class, Volume};
use crate::parameters;

/// Annotation with which Kubernetes hands a claim to a provisioner, once no existing volume fits.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// Annotation that older charts use in place of `storageClassName`.
const LEGACY_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const ACCESS_MODES: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];

pub(super) async fn run(context: &Context<'_>) -> Infallible {
    let mut attempts = Attempts::default();
    loop {
        let classes = context.classes.objects().await;
        for claim in context.claims.objects().await.values().filter(|claim| needs_volume(claim)) {
            let name = claim.metadata.annotation(LEGACY_CLASS).unwrap_or(&claim.spec.storage_class_name);
            // Kubernetes itself reports a missing class.
            let Some(class) = classes.values().find(|class| class.metadata.name == name) else { continue };
            let done = match volume_for(claim, class) {
                Ok(volume) if attempts.begin(&claim.metadata).is_some() => {
                    create(context, claim, &volume).await.map_err(|error| error.to_string())
                }
                planned => planned.map(drop),
            };
            if let Err(message) = done {
                context.kube.on_claim(&claim.metadata.reference(), Event::warning("ProvisioningFailed", message));
            }
        }
        attempts.end_pass().await;
    }
}

async fn create(context: &Context<'_>, claim: &Claim, volume: &Value) -> Result<(), Error> {
    let claim = claim.metadata.reference();
    // A stale cache must not bring back the volume of a deleted claim.
    let current = context.api.get::<Claim>(&claim.namespace, &claim.name).await?;
    if current.is_some_and(|current| current.metadata.uid == claim.uid && needs_volume(&current))
        && context.api.create::<Volume>("", volume).await?
    {
        let message = format!("created a volume whose name in Cairn is {}", claim.segment());
        context.kube.on_claim(&claim, Event::normal("ProvisioningSucceeded", message));
    }
    Ok(())
}

fn needs_volume(claim: &Claim) -> bool {
    claim.metadata.annotation(PROVISIONER) == Some(DRIVER)
        && claim.spec.volume_name.is_empty()
        && !claim.metadata.is_terminating()
}

/// Returns the volume for a claim, or a message that says what to change.
fn volume_for(claim: &Claim, class: &Class) -> Result<Value, String> {
    check_claim(claim)?;
    check_class(class).map_err(|why| {
        format!("storage class {}: {why}. Replace the class; this claim then binds by itself", class.metadata.name)
    })?;
    let reference = claim.metadata.reference();
    let mut attributes = class.parameters.clone();
    attributes.insert(parameters::CREATE.into(), "true".into());
    let on_members = json!({ "matchExpressions": [
        { "key": MEMBER_LABEL, "operator": "In", "values": ["true"] },
        { "key": format!("{ELSEWHERE_PREFIX}{}", reference.uid), "operator": "DoesNotExist" },
    ] });
    Ok(json!({
        "metadata": {
            "name": format!("pvc-{}", reference.uid),
            "annotations": { PROVISIONED_BY: DRIVER },
            "finalizers": [FINALIZER],
        },
        "spec": {
            "accessModes": claim.spec.access_modes,
            "capacity": claim.spec.resources.requests,
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": reference.namespace,
                "name": reference.name,
                "uid": reference.uid,
            },
            "csi": { "driver": DRIVER, "volumeHandle": reference.segment(), "volumeAttributes": attributes },
            "mountOptions": class.mount_options,
            "nodeAffinity": { "required": { "nodeSelectorTerms": [on_members] } },
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class.metadata.name,
        },
    }))
}

fn check_claim(claim: &Claim) -> Result<(), String> {
    let spec = &claim.spec;
    if let Some(mode) = spec.access_modes.iter().find(|mode| !ACCESS_MODES.contains(&mode.as_str())) {
        return Err(format!(
            "the access mode {mode} is not supported, because a volume is on one host at a time; create the claim \
             again with {}",
            ACCESS_MODES.join(" or ")
        ));
    }
    let unsupported = [
        (spec.volume_mode == "Block", "volumeMode Block", "with volumeMode Filesystem"),
        (spec.selector.is_some(), "a selector", "without it, or create a volume that matches it"),
        (spec.data_source_ref.is_some(), "a dataSource", "without it, or adopt existing data with a static volume"),
        (!spec.volume_attributes_class_name.is_empty(), "a volumeAttributesClassName", "without it"),
    ];
    match unsupported.into_iter().find(|(is_used, ..)| *is_used) {
        Some((_, what, how)) => Err(format!("{what} is not supported; create the claim again {how}")),
        None => Ok(()),
    }
}

fn check_class(class: &Class) -> Result<(), String> {
    parameters::mount_flags(&class.mount_options)?;
    if !class.allowed_topologies.is_empty() {
        return Err("allowedTopologies are not supported; give the pod a node affinity instead".into());
    }
    parameters::parse(&class.parameters).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(spec: Value, class: Value) -> Result<Value, String> {
        let claim = json!({ "metadata": { "namespace": "shop", "name": "db", "uid": "12345678-9" }, "spec": spec });
        volume_for(&serde_json::from_value(claim).unwrap(), &serde_json::from_value(class).unwrap())
    }

    #[test]
    fn volume_has_the_size_of_the_claim_and_the_settings_of_the_class() {
        let claim = json!({ "accessModes": ["ReadWriteOncePod"], "resources": { "requests": { "storage": "3Gi" } } });
        let volume = plan(claim, json!({ "reclaimPolicy": "Retain", "parameters": { "every": "1s" } })).unwrap();
        let spec = &volume["spec"];
        assert_eq!(spec["capacity"]["storage"], "3Gi");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], "Retain");
        assert_eq!(spec["csi"]["volumeHandle"], "kubernetes/shop/db/12345678");
        assert_eq!(spec["csi"]["volumeAttributes"], json!({ "every": "1s", "create": "true" }));
    }

    #[test]
    fn unsupported_claims_and_classes_are_refused_by_name() {
        for (claim, class, named) in [
            (json!({ "accessModes": ["ReadWriteOnce", "ReadWriteMany"] }), json!({}), "ReadWriteMany"),
            (json!({ "accessModes": ["ReadOnlyMany"] }), json!({}), "ReadOnlyMany"),
            (json!({ "volumeMode": "Block" }), json!({}), "Block"),
            (json!({ "selector": {} }), json!({}), "selector"),
            (json!({ "dataSourceRef": { "name": "other" } }), json!({}), "dataSource"),
            (json!({ "volumeAttributesClassName": "fast" }), json!({}), "volumeAttributesClassName"),
            (json!({}), json!({ "mountOptions": ["noatime", "hard"] }), "mountOptions"),
            (json!({}), json!({ "allowedTopologies": [{}] }), "allowedTopologies"),
            (json!({}), json!({ "parameters": { "evry": "1s" } }), "evry"),
        ] {
            let message = plan(claim, class).unwrap_err();
            assert!(message.contains(named), "{message}");
        }
    }
}
