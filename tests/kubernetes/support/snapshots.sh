# An imitation of the snapshot controller, which no package has. It follows the documentation of VolumeSnapshot: it creates
# a content for each snapshot, copies its status back, and deletes it with the snapshot.

SNAPSHOT_API=snapshot.storage.k8s.io

# define_kind KIND PLURAL SCOPE
define_kind() {
    apply <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: $2.$SNAPSHOT_API, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: $SNAPSHOT_API
  names: {kind: $1, plural: $2}
  scope: $3
  versions:
    - {name: v1, served: true, storage: true, subresources: {status: {}},
       schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
END
    await "the kind $1 exists" kubectl get "$2"
}

need_snapshots() {
    define_kind VolumeSnapshotClass volumesnapshotclasses Cluster
    define_kind VolumeSnapshotContent volumesnapshotcontents Cluster
    define_kind VolumeSnapshot volumesnapshots Namespaced
    # This adds the chart's class.
    helm_upgrade
}

content_of() { echo "snapcontent-$(field "volumesnapshot/$1" .metadata.uid)"; }
snapshots_in_namespace() { cairn ls "kubernetes-snapshots/$namespace/" | jq '.segments | length'; }

# take_snapshot NAME CLAIM, import_snapshot NAME HANDLE
take_snapshot() { create_snapshot "$1" "volumeHandle: $(name_of "$2")"; }
import_snapshot() { create_snapshot "$1" "snapshotHandle: $2"; }

# create_snapshot NAME SOURCE: the driver reads the source only from the content.
create_snapshot() {
    apply <<END
apiVersion: $SNAPSHOT_API/v1
kind: VolumeSnapshot
metadata: {name: $1}
spec: {volumeSnapshotClassName: cairn}
END
    serve_snapshot "$@"
}

# serve_snapshot NAME SOURCE
serve_snapshot() {
    local content
    content=$(content_of "$1")
    apply <<END
apiVersion: $SNAPSHOT_API/v1
kind: VolumeSnapshotContent
metadata: {name: $content, finalizers: [snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection]}
spec:
  driver: $(field volumesnapshotclass/cairn .driver)
  deletionPolicy: $(field volumesnapshotclass/cairn .deletionPolicy)
  source: {$2}
  volumeSnapshotRef: {namespace: $namespace, name: $1, uid: ${content#*-}}
END
    await "the snapshot $1 is ready" matches '"readyToUse":true' field "volumesnapshotcontent/$content" .status
    quietly k patch "volumesnapshot/$1" --subresource status --type merge \
        --patch "status: {boundVolumeSnapshotContentName: $content, readyToUse: true}"
}

delete_snapshot() {
    local content
    content=volumesnapshotcontent/$(content_of "$1")
    quietly kubectl annotate "$content" snapshot.storage.kubernetes.io/volumesnapshot-being-deleted=yes
    quietly k delete "$content" "volumesnapshot/$1" --timeout "${WAIT_SECONDS}s" 2> /dev/null
}

# restore_claim NAME CLASS SNAPSHOT, clone_claim NAME CLASS CLAIM
restore_claim() { claim "$1" "$2" '' "dataSource: {apiGroup: $SNAPSHOT_API, kind: VolumeSnapshot, name: $3}"; }
clone_claim() { claim "$1" "$2" '' "dataSource: {kind: PersistentVolumeClaim, name: $3}"; }
