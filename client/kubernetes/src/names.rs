//! The names that Cairn and Kubernetes use for each other's objects. They are stored, so they must never change.

use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

/// The CSI driver and provisioner.
pub(super) const DRIVER: &str = "csi.cairn.internal";
/// Label of the hosts that are members. Volumes require the value `true`, which is `down` while the node is down.
pub(super) const MEMBER_LABEL: &str = "csi.cairn.internal/member";
/// Start of the label that keeps the pods of one volume off a host, while another host has that volume.
pub(super) const ELSEWHERE_PREFIX: &str = "elsewhere.csi.cairn.internal/";
/// Annotation of a host that has lost its data directory. The value is the id of the member that it was.
pub(super) const REPLACES_ANNOTATION: &str = "csi.cairn.internal/replaces";
/// Annotation with which an operator keeps a host's next pod from starting its node.
pub(super) const OFFLINE_ANNOTATION: &str = "csi.cairn.internal/offline";
/// Annotation of a PersistentVolume that a pod has used, and that must therefore never start empty again.
pub(super) const USED_ANNOTATION: &str = "csi.cairn.internal/used";
/// Annotation of a moved PersistentVolume with the uid of the last claim whose name the bucket has recorded. It is
/// empty while the bucket has not confirmed a later claim.
pub(super) const RECORDED_ANNOTATION: &str = "csi.cairn.internal/recorded";
/// Annotation of a volume that names its creator.
pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Annotation with which an operator gives up the changes to a PersistentVolume that its host fails to save.
pub(super) const DISCARD_ANNOTATION: &str = "csi.cairn.internal/discard";
/// Annotation of a PersistentVolume with the host on which pods can use it now.
pub(super) const HOST_ANNOTATION: &str = "csi.cairn.internal/host";
/// Annotations of a PersistentVolume that count the requested saves, and those that its host has completed.
pub(super) const SAVE_WANTED_ANNOTATION: &str = "csi.cairn.internal/save-wanted";
pub(super) const SAVE_DONE_ANNOTATION: &str = "csi.cairn.internal/save-done";
/// Annotation of a claim that says whether to `use` or `ignore` a `dataSource` that is in doubt.
pub(super) const SOURCE_ANNOTATION: &str = "csi.cairn.internal/source";
/// Taint of a failed host.
pub(super) const TAINT: &str = "csi.cairn.internal/lease-expired";
/// Finalizer that keeps a PersistentVolume until its reclaim policy has been applied.
pub(super) const FINALIZER: &str = "csi.cairn.internal/reclaim";
/// The Secret that records the creation of the cluster.
pub(super) const CLUSTER_SECRET: &str = "cairn-cluster";

/// Label of a segment with the uid of the claim or the snapshot for which it was last filled with a copy.
pub(super) const COPY_LABEL: &str = "kubernetes-copy";
/// Label of a snapshot's segment with the size of its claim, in bytes.
pub(super) const SIZE_LABEL: &str = "kubernetes-size";
/// Label of a history's alias with the name of the PersistentVolume that has recorded it.
pub(super) const VOLUME_LABEL: &str = "kubernetes-volume";
/// Label of a history's alias with the time at which that volume was bound or released, in the form of RFC 3339.
pub(super) const SINCE_LABEL: &str = "kubernetes-since";
/// Label of a history's alias with the capacity of its volume, such as `10Gi`.
pub(super) const CAPACITY_LABEL: &str = "kubernetes-capacity";

pub(super) const SNAPSHOT_PREFIX: &str = "kubernetes-snapshots/";
const SEGMENT_PREFIX: &str = "kubernetes/";
/// Longest name of a member, in bytes. Kubernetes allows 253.
const MEMBER_BYTES_MAX: usize = 63;
/// Longest part of a segment's name that is taken from a claim or a snapshot, in bytes.
const CLAIM_BYTES_MAX: usize = 160;

/// Returns the name of the member on a host.
pub(super) fn member_of(host: &str) -> String {
    shorten(host, MEMBER_BYTES_MAX)
}

/// Replaces the end of a long name with its hash.
fn shorten(name: &str, bytes_max: usize) -> String {
    if name.len() <= bytes_max {
        return name.into();
    }
    let end = format!("-{:.12}", blake3::hash(name.as_bytes()).to_hex().as_str());
    format!("{name:.kept$}{end}", kept = bytes_max - end.len())
}

/// Returns the name of a claim's segment. The uid keeps a new claim from inheriting the data of a deleted one.
pub(super) fn segment_of(namespace: &str, claim: &str, uid: &str) -> String {
    format!("{SEGMENT_PREFIX}{namespace}/{claim:.CLAIM_BYTES_MAX$}/{uid:.8}")
}

/// Returns the name that all claims of one namespace and name share, in any cluster.
pub(super) fn lasting_segment_of(namespace: &str, claim: &str) -> String {
    format!("{SEGMENT_PREFIX}{namespace}/{}", shorten(claim, CLAIM_BYTES_MAX))
}

/// Returns the name of a VolumeSnapshot's segment.
pub(super) fn snapshot_of(namespace: &str, snapshot: &str, uid: &str) -> String {
    format!("{SNAPSHOT_PREFIX}{namespace}/{snapshot:.CLAIM_BYTES_MAX$}/{uid:.8}")
}

/// Parses a handle, which an operator may have written.
pub(super) fn parse(handle: &str) -> Result<Name, Report> {
    let invalid =
        |error| Report::invalid(format!("invalid handle {handle:?}: {error}"), "use a name that `cairn ls` shows");
    handle.parse().map_err(invalid)
}

/// Returns the namespace and the name of the claim for which a segment was probably created.
pub(super) fn claim_of(segment: &str) -> Option<(&str, &str)> {
    let mut parts = segment.strip_prefix(SEGMENT_PREFIX)?.split('/');
    parts.next().zip(parts.next())
}

#[cfg(test)]
mod tests {
    use cairn_store::node::NodeName;

    use super::*;

    #[test]
    fn longest_names_of_kubernetes_give_valid_and_distinct_names() {
        let [first, second] = ["a", "b"].map(|end| member_of(&format!("{}{end}", "h".repeat(252))));
        assert!(first.parse::<NodeName>().is_ok() && first != second, "{first}");
        for name_of in
            [segment_of, snapshot_of, |namespace: &str, claim: &str, _: &str| lasting_segment_of(namespace, claim)]
        {
            assert!(parse(&name_of(&"n".repeat(63), &"c".repeat(253), &"0".repeat(36))).is_ok());
        }
    }
}
