//! Creates a PersistentVolume for each claim of a Cairn class.
//!
//! A claim with data binds only once its segment has that data. An empty volume is first saved when a pod uses it.
//! `source` finds the data of a `dataSource`, and `backup` that of an earlier claim.

mod backup;
mod source;

use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use serde_json::{Value, json};

use super::attempts::for_each;
use super::context::Context;
use super::copy::{self, Target};
use super::expansion::warn_if_too_large;
use crate::events::Event;
use crate::names::{self, DRIVER, ELSEWHERE_PREFIX, FINALIZER, MEMBER_LABEL, PROVISIONED_BY};
use crate::objects::{Claim, Class, Volume};
use crate::parameters::{self, Parameters};
use crate::quantity::Storage;

/// Annotation that older charts use in place of `storageClassName`.
const LEGACY_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const ACCESS_MODES: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];

/// The segment of a new volume.
struct Filled {
    name: Name,
    /// The origin of its data. `None` if it starts empty.
    origin: Option<String>,
    /// `None`: the claim's request.
    capacity: Option<Storage>,
}

pub(super) async fn run(context: &Context<'_>) -> ! {
    for_each(&context.claims, needs_volume, async |claim| {
        if let Err(report) = provision(context, claim).await {
            context.kube.on_claim(&claim.metadata.reference(), Event::failure("ProvisioningFailed", &report));
        }
    })
    .await
}

async fn provision(context: &Context<'_>, claim: &Claim) -> Result<(), Report> {
    let classes = context.classes.objects().await;
    let class = claim.metadata.annotation(LEGACY_CLASS).unwrap_or(&claim.spec.storage_class_name);
    // Kubernetes itself reports a missing class.
    let Some(class) = classes.values().find(|it| it.metadata.name == class) else { return Ok(()) };
    let mut class = class.clone();
    if claim.is_ephemeral() {
        class.parameters.remove(parameters::RESTORE);
    }
    let class = &class;
    let parameters = check(claim, class).map_err(|message| Report { hint: None, ..Report::internal(message) })?;
    // An earlier release would delete the data with the claim.
    if (parameters.keep_deleted.is_some() || parameters.restore.is_some()) && !context.is_upgraded().await? {
        return Err(Report::invalid(
            "keepDeleted and restore need a finished upgrade",
            "see `cairn cluster upgrade`",
        ));
    }
    let moves_data = claim.spec.data_source_ref.is_some() || parameters.restore.is_some();
    // A stale cache must not bring back the volume of a deleted claim.
    if moves_data && !context.leads().await? || !context.api.is_current(claim).await? {
        return Ok(());
    }
    let reference = claim.metadata.reference();
    let segment = fill(context, claim, class, &parameters).await?;
    // If the claim was deleted meanwhile, the reclaim of this volume deletes its data.
    if context.api.create::<Volume>("", &volume_for(claim, class, &segment)).await? {
        let Filled { name, origin, capacity } = segment;
        let content = origin.map_or("it is empty".into(), |origin| format!("its data comes from {origin}"));
        let grown = capacity.map(|size| format!(", and needs a size of {}", size.storage)).unwrap_or_default();
        let message = format!("created a volume whose name in Cairn is {name}; {content}{grown}");
        context.kube.on_claim(&reference, Event::normal("ProvisioningSucceeded", message));
        warn_if_too_large(context, claim).await;
        if !moves_data && let Err(error) = backup::waive(context, claim, &name).await {
            tracing::warn!(%error, %name, "cannot register a new volume; its first pod needs the bucket");
        }
    }
    Ok(())
}

/// Gives the claim's segment its data.
async fn fill(
    context: &Context<'_>,
    claim: &Claim,
    class: &Class,
    parameters: &Parameters,
) -> Result<Filled, Report> {
    let reference = claim.metadata.reference();
    let (name, earlier) = match parameters.restore {
        Some(mode) => backup::restore(context, claim, mode).await?,
        None => (names::parse(&reference.segment())?, None),
    };
    let Some(wanted) = source::wanted(claim)? else {
        let origin = earlier.as_ref().map(|earlier| format!("version {} of an earlier claim", earlier.version));
        return Ok(Filled { name, origin, capacity: earlier.and_then(|earlier| earlier.capacity) });
    };
    // A rollback to the replaced version needs its room.
    let capacity = earlier.as_ref().and_then(|earlier| earlier.capacity.clone());
    let filled = Filled { name, origin: Some(format!("the {} {}", wanted.kind, wanted.name)), capacity };
    // Only the reclaim of a volume deletes the copy.
    context.api.check_creation::<Volume>(&volume_for(claim, class, &filled)).await?;
    let name = &filled.name;
    // Without `restore`, the name is this claim's alone. A second copy would hide what its pods have written since the first.
    if parameters.restore.is_none() && !backup::is_new(claim) && copy::has_data(context, name).await? {
        return Ok(filled);
    }
    let source = async {
        let replaced = earlier.map(|earlier| earlier.version);
        let source = source::find(context.api, claim, wanted, replaced).await?;
        if let Some(version) = replaced {
            backup::keep_replaced(context, &reference, name, version).await?;
        }
        Ok(source)
    };
    let target = Target { name, uid: &reference.uid, replicas: parameters.replicas, archive: None, size: None };
    copy::once(context, source, target).await?;
    Ok(filled)
}

fn needs_volume(claim: &Claim) -> bool {
    claim.provisioner() == Some(DRIVER) && claim.spec.volume_name.is_empty() && !claim.metadata.is_terminating()
}

/// Returns the class's parameters, or a message that says what to change.
fn check(claim: &Claim, class: &Class) -> Result<Parameters, String> {
    check_claim(claim)?;
    check_class(class).map_err(|why| {
        format!("storage class {}: {why}. Replace the class; this claim then binds by itself", class.metadata.name)
    })
}

fn volume_for(claim: &Claim, class: &Class, Filled { name, origin, capacity }: &Filled) -> Value {
    let reference = claim.metadata.reference();
    let mut attributes = class.parameters.clone();
    attributes.insert(parameters::CREATE.into(), origin.is_none().to_string());
    let on_members = json!({ "matchExpressions": [
        { "key": MEMBER_LABEL, "operator": "In", "values": ["true"] },
        { "key": format!("{ELSEWHERE_PREFIX}{}", reference.uid), "operator": "DoesNotExist" },
    ] });
    json!({
        "metadata": {
            "name": format!("pvc-{}", reference.uid),
            "annotations": { PROVISIONED_BY: DRIVER },
            "finalizers": [FINALIZER],
        },
        "spec": {
            "accessModes": claim.spec.access_modes,
            "capacity": capacity.as_ref().unwrap_or(&claim.spec.resources.requests),
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": reference.namespace,
                "name": reference.name,
                "uid": reference.uid,
            },
            "csi": { "driver": DRIVER, "volumeHandle": name, "volumeAttributes": attributes },
            "mountOptions": class.mount_options,
            "nodeAffinity": { "required": { "nodeSelectorTerms": [on_members] } },
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class.metadata.name,
        },
    })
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
        (!spec.volume_attributes_class_name.is_empty(), "a volumeAttributesClassName", "without it"),
    ];
    match unsupported.into_iter().find(|(is_used, ..)| *is_used) {
        Some((_, what, how)) => Err(format!("{what} is not supported; create the claim again {how}")),
        None => Ok(()),
    }
}

fn check_class(class: &Class) -> Result<Parameters, String> {
    parameters::mount_flags(&class.mount_options)?;
    if !class.allowed_topologies.is_empty() {
        return Err("allowedTopologies are not supported; give the pod a node affinity instead".into());
    }
    parameters::parse(&class.parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(spec: Value, class: Value) -> Result<Value, String> {
        let claim = json!({ "metadata": { "namespace": "shop", "name": "db", "uid": "12345678-9" }, "spec": spec });
        let claim: Claim = serde_json::from_value(claim).unwrap();
        let class = serde_json::from_value(class).unwrap();
        let name = claim.metadata.reference().segment().parse().unwrap();
        check(&claim, &class).map(|_| volume_for(&claim, &class, &Filled { name, origin: None, capacity: None }))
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
