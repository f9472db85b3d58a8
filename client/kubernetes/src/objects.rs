//! The fields of Kubernetes objects that Cairn reads. Objects are changed by patches, so other fields are never lost.

mod budgets;
mod snapshots;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::SystemTime;

use cairn_store::name::Name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

pub(super) use self::budgets::Budget;
pub(super) use self::snapshots::{Content, Snapshot};
use super::names::{
    DRIVER, ELSEWHERE_PREFIX, RECORDED_ANNOTATION, TAINT, USED_ANNOTATION, lasting_segment_of, segment_of,
};
use super::parameters::{self, Parameters};
use crate::quantity::Storage;

/// A kind of object.
pub(super) trait Resource: DeserializeOwned + Clone {
    /// Path of the API group and its version.
    const GROUP: &'static str;
    /// Name of the collection.
    const PLURAL: &'static str;

    fn metadata(&self) -> &Metadata;
}

macro_rules! resources {
    ($($kind:ty: $group:literal, $plural:literal;)*) => {$(
        impl Resource for $kind {
            const GROUP: &'static str = $group;
            const PLURAL: &'static str = $plural;

            fn metadata(&self) -> &Metadata {
                &self.metadata
            }
        }
    )*};
}

resources! {
    Budget: "apis/policy/v1", "poddisruptionbudgets";
    Claim: "api/v1", "persistentvolumeclaims";
    Class: "apis/storage.k8s.io/v1", "storageclasses";
    Content: "apis/snapshot.storage.k8s.io/v1", "volumesnapshotcontents";
    Heartbeat: "apis/coordination.k8s.io/v1", "leases";
    Host: "api/v1", "nodes";
    Pod: "api/v1", "pods";
    Secret: "api/v1", "secrets";
    Snapshot: "apis/snapshot.storage.k8s.io/v1", "volumesnapshots";
    StoredEvent: "api/v1", "events";
    Volume: "api/v1", "persistentvolumes";
}

/// The identity of an object. The namespace is empty for an object of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ObjectRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

impl ObjectRef {
    /// Returns the name of this claim's segment.
    pub(super) fn segment(&self) -> String {
        segment_of(&self.namespace, &self.name, &self.uid)
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) resource_version: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) finalizers: Vec<String>,
    pub(super) owner_references: Vec<Owner>,
    creation_timestamp: Option<String>,
    deletion_timestamp: Option<String>,
    /// Whether a claim was written with a source. The API server silently drops one that it does not support.
    #[serde(rename = "managedFields", deserialize_with = "has_source")]
    pub(super) had_source: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Owner {
    pub(super) kind: String,
}

fn has_source<'de, D: Deserializer<'de>>(managers: D) -> Result<bool, D::Error> {
    let managers = Vec::<Value>::deserialize(managers)?;
    let mut specs = managers.iter().filter_map(|manager| manager.pointer("/fieldsV1/f:spec"));
    Ok(specs.any(|spec| spec.get("f:dataSource").or(spec.get("f:dataSourceRef")).is_some()))
}

impl Metadata {
    pub(super) fn reference(&self) -> ObjectRef {
        ObjectRef { namespace: self.namespace.clone(), name: self.name.clone(), uid: self.uid.clone() }
    }

    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }

    /// Returns the number in an annotation, or 0.
    pub(super) fn counter(&self, key: &str) -> u64 {
        self.annotation(key).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    pub(super) fn created(&self) -> Option<SystemTime> {
        humantime::parse_rfc3339(self.creation_timestamp.as_ref()?).ok()
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

/// An object with a specification and a status.
#[derive(Clone, Deserialize)]
pub(super) struct Object<Spec> {
    pub(super) metadata: Metadata,
    pub(super) spec: Spec,
    #[serde(default)]
    pub(super) status: Status,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) phase: String,
    last_phase_transition_time: Option<String>,
    capacity: Storage,
    conditions: Vec<Value>,
    addresses: Vec<Value>,
}

impl Status {
    /// Returns the time at which a volume has entered its phase.
    pub(super) fn phase_since(&self) -> Option<SystemTime> {
        humantime::parse_rfc3339(self.last_phase_transition_time.as_ref()?).ok()
    }

    fn readiness(&self) -> Option<&str> {
        self.conditions.iter().find(|condition| text(condition, "type") == "Ready").map(|ready| text(ready, "status"))
    }
}

/// Returns a text field of a JSON object. Kubernetes omits empty ones.
fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object.get(field).and_then(Value::as_str).unwrap_or_default()
}

/// A PersistentVolumeClaim.
pub(super) type Claim = Object<ClaimSpec>;

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ClaimSpec {
    pub(super) access_modes: Vec<String>,
    pub(super) storage_class_name: String,
    pub(super) volume_attributes_class_name: String,
    pub(super) volume_mode: String,
    pub(super) volume_name: String,
    pub(super) resources: Resources,
    pub(super) selector: Option<Value>,
    /// Also set by the API server for a claim with a `dataSource`.
    pub(super) data_source_ref: Option<DataSource>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct DataSource {
    pub(super) api_group: Option<String>,
    pub(super) kind: String,
    pub(super) namespace: Option<String>,
    pub(super) name: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Resources {
    pub(super) requests: Storage,
}

impl DataSource {
    pub(super) fn is_claim(&self) -> bool {
        self.api_group.as_deref().unwrap_or_default().is_empty() && self.kind == "PersistentVolumeClaim"
    }
}

impl Claim {
    /// Returns the provisioner to which Kubernetes has handed the claim, once no existing volume fits.
    pub(super) fn provisioner(&self) -> Option<&str> {
        self.metadata.annotation("volume.kubernetes.io/storage-provisioner")
    }

    /// Returns whether the claim lives only as long as its pod.
    pub(super) fn is_ephemeral(&self) -> bool {
        self.metadata.owner_references.iter().any(|owner| owner.kind == "Pod")
    }

    /// Returns whether a bound claim requests more than it has.
    pub(super) fn must_grow(&self) -> bool {
        self.status.phase == "Bound" && self.spec.resources.requests.bytes() > self.status.capacity.bytes()
    }
}

/// A PersistentVolume.
pub(super) type Volume = Object<VolumeSpec>;

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct VolumeSpec {
    pub(super) capacity: Storage,
    pub(super) claim_ref: Option<ObjectRef>,
    pub(super) persistent_volume_reclaim_policy: String,
    pub(super) storage_class_name: String,
    csi: Value,
    node_affinity: Value,
}

impl Volume {
    /// Returns the name of the volume's segment, or `None` for a volume of another driver.
    pub(super) fn segment(&self) -> Option<&str> {
        (text(&self.spec.csi, "driver") == DRIVER).then(|| text(&self.spec.csi, "volumeHandle"))
    }

    /// Works like [`Volume::segment`], for a valid name.
    pub(super) fn name(&self) -> Option<Name> {
        self.segment()?.parse().ok()
    }

    /// Returns `None` if the parameters are invalid, or those of a later release.
    pub(super) fn parameters(&self) -> Option<Parameters> {
        let attributes = self.spec.csi.get("volumeAttributes").map(BTreeMap::deserialize).transpose().ok()?;
        parameters::parse(&attributes.unwrap_or_default()).ok()
    }

    /// Returns whether the volume has `restore`, so that its backup follows it to another claim.
    pub(super) fn is_followed_by_backup(&self) -> bool {
        self.parameters().is_some_and(|parameters| parameters.restore.is_some())
    }

    /// Returns the label with which hosts refuse this volume's pods. Volumes of release 0.3.0 have none.
    pub(super) fn elsewhere_label(&self) -> Option<&str> {
        let rules = self.spec.node_affinity.pointer("/required/nodeSelectorTerms/0/matchExpressions")?.as_array()?;
        rules.iter().map(|rule| text(rule, "key")).find(|key| key.starts_with(ELSEWHERE_PREFIX))
    }

    pub(super) fn is_used(&self) -> bool {
        self.metadata.annotation(USED_ANNOTATION).is_some()
    }

    /// Returns whether the bucket is known to have this claim's name for the volume. The first claim needs no record.
    pub(super) fn is_recorded_for(&self, claim: &ObjectRef) -> bool {
        match self.metadata.annotation(RECORDED_ANNOTATION) {
            Some(uid) => !uid.is_empty() && uid == claim.uid,
            None => self.segment() == Some(&lasting_segment_of(&claim.namespace, &claim.name)),
        }
    }

    /// Returns whether a claim has got the volume's data, and the bucket has not confirmed its name.
    pub(super) fn has_begun_move(&self) -> bool {
        self.metadata.annotation(RECORDED_ANNOTATION) == Some("")
    }

    pub(super) fn bound_claim(&self) -> Option<&ObjectRef> {
        self.spec.claim_ref.as_ref().filter(|_| self.status.phase == "Bound")
    }

    /// Returns the deleted claim. An operator clears its uid to bind the volume again, and the phase follows only later.
    pub(super) fn released_claim(&self) -> Option<&ObjectRef> {
        self.spec.claim_ref.as_ref().filter(|claim| self.status.phase == "Released" && !claim.uid.is_empty())
    }
}

/// A StorageClass.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Class {
    pub(super) metadata: Metadata,
    pub(super) provisioner: String,
    pub(super) parameters: BTreeMap<String, String>,
    pub(super) reclaim_policy: String,
    pub(super) mount_options: Vec<String>,
    pub(super) allowed_topologies: Vec<Value>,
}

/// A Node of Kubernetes.
pub(super) type Host = Object<HostSpec>;

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct HostSpec {
    taints: Vec<Value>,
}

impl Host {
    /// Returns the first internal address, or else the first external one.
    pub(super) fn address(&self) -> Option<IpAddr> {
        let first = |kind| self.status.addresses.iter().find(|address| text(address, "type") == kind);
        text(first("InternalIP").or_else(|| first("ExternalIP"))?, "address").parse().ok()
    }

    /// Returns whether Kubernetes has stopped waiting for the kubelet's heartbeats.
    pub(super) fn has_lost_kubelet(&self) -> bool {
        self.status.readiness() == Some("Unknown")
    }

    /// Returns whether the host has Cairn's taint.
    pub(super) fn is_tainted(&self) -> bool {
        self.spec.taints.iter().any(|taint| text(taint, "key") == TAINT)
    }

    /// Returns all taints but Cairn's.
    pub(super) fn other_taints(&self) -> Vec<Value> {
        self.spec.taints.iter().filter(|taint| text(taint, "key") != TAINT).cloned().collect()
    }
}

/// The Lease that a kubelet renews.
pub(super) type Heartbeat = Object<HeartbeatSpec>;

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct HeartbeatSpec {
    pub(super) lease_duration_seconds: u32,
    pub(super) renew_time: Option<String>,
}

pub(super) type Pod = Object<PodSpec>;

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodSpec {
    node_name: String,
    volumes: Vec<Value>,
    tolerations: Vec<Value>,
}

impl Pod {
    /// Returns the pod's host, which is empty until it is scheduled.
    pub(super) fn host(&self) -> &str {
        &self.spec.node_name
    }

    /// Returns the names of the pod's claims, including those of its ephemeral volumes.
    pub(super) fn claims(&self) -> impl Iterator<Item = String> {
        self.spec.volumes.iter().filter_map(|volume| match volume.get("persistentVolumeClaim") {
            Some(source) => Some(text(source, "claimName").to_owned()),
            None => volume.get("ephemeral").map(|_| format!("{}-{}", self.metadata.name, text(volume, "name"))),
        })
    }

    pub(super) fn uses(&self, claim: &ObjectRef) -> bool {
        self.metadata.namespace == claim.namespace && self.claims().any(|name| name == claim.name)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.status.readiness() == Some("True")
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Returns whether the pod tolerates Cairn's taint, or has bypassed the scheduler and not reached its kubelet.
    pub(super) fn ignores_taint(&self) -> bool {
        let tolerates = |rule: &Value| {
            ["", TAINT].contains(&text(rule, "key")) && ["", "NoSchedule"].contains(&text(rule, "effect"))
        };
        self.spec.tolerations.iter().any(tolerates)
            || !self.status.conditions.iter().any(|condition| text(condition, "type") == "PodScheduled")
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Secret {
    metadata: Metadata,
    data: BTreeMap<String, String>,
}

impl Secret {
    pub(super) fn text(&self, key: &str) -> Option<String> {
        String::from_utf8(base64_simd::STANDARD.decode_to_vec(self.data.get(key)?).ok()?).ok()
    }
}

/// An Event.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct StoredEvent {
    metadata: Metadata,
    pub(super) message: String,
    pub(super) count: u32,
    pub(super) last_timestamp: Option<String>,
}
