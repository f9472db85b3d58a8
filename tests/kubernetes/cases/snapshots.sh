# Snapshots, restores and clones.

# The volume has no periodic save, so each copy must ask for one.
case_snapshots_and_clones() {
    local volume content name
    use_chart
    need_snapshots
    start_app app 2 'every: never'
    write_note app first
    take_snapshot first app
    write_note app second
    clone_claim clone cairn app
    await_bound clone
    write_note app third
    volume=$(volume_of app)
    stop_app app
    quietly k delete pvc app
    await "the source is deleted" is_gone "pv/$volume"
    restore_claim restored cairn first
    await_bound restored
    expect "snapshots" "$(snapshots_in_namespace)" 1
    content=volumesnapshotcontent/$(content_of first)
    name=$(field "$content" .status.snapshotHandle)
    quietly cairn pin "$name" --version 1
    delete_snapshot first &
    await "the pin holds the snapshot" matches 'remove the pin' field "$content" .status.error
    quietly cairn unpin "$name" --version 1
    wait $!
    expect "snapshots" "$(snapshots_in_namespace)" 0
    app clone clone
    app restored restored
    expect_note clone second
    expect_note restored first
}

case_wrong_sources() {
    local owner handle
    use_chart
    need_snapshots
    claim unused cairn
    await_bound unused
    take_snapshot empty unused
    size=1Mi restore_claim small cairn empty
    await_claim_event small ProvisioningFailed 'at least that size'
    handle=$(field "volumesnapshotcontent/$(content_of empty)" .status.snapshotHandle)

    owner=$namespace namespace=$namespace-other
    quietly kubectl create namespace "$namespace"
    quietly kubectl label namespace "$namespace" test=other
    restore_claim absent cairn empty
    clone_claim deleted cairn unused
    claim foreign cairn '' "dataSourceRef: {apiGroup: $SNAPSHOT_API, kind: VolumeSnapshot, name: empty, namespace: $owner}"
    claim mistyped cairn '' 'dataSource: {kind: VolumeSnapshot, name: empty}'
    await_claim_event mistyped ProvisioningFailed apiGroup
    await_claim_event absent ProvisioningFailed 'VolumeSnapshot empty does not exist'
    await_claim_event deleted ProvisioningFailed 'Claim unused does not exist'
    await_claim_event foreign ProvisioningFailed 'in the namespace of its source'
    expect "the claims" "$(field pvc '.items[*].status.phase')" 'Pending Pending Pending Pending'
    quietly k annotate pvc mistyped "$DRIVER/source=ignore"
    await_bound mistyped
    import_snapshot imported "$handle"
    size=1Mi restore_claim small cairn imported
    await_claim_event small ProvisioningFailed 'at least that size'
}

case_refused_volume_leaves_no_copy() {
    use_chart
    trap 'quietly kubectl delete validatingadmissionpolicy,validatingadmissionpolicybinding refuse --ignore-not-found' EXIT
    claim source cairn
    await_bound source
    apply <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: refuse}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [persistentvolumes]}]}
  validations: [{expression: "false", message: no more volumes}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: refuse}
spec: {policyName: refuse, validationActions: [Deny]}
END
    await "the policy applies" matches 'no more volumes' try_to_create_again "pv/$(volume_of source)"
    clone_claim clone cairn source
    await_claim_event clone ProvisioningFailed 'no more volumes'
    expect "copies" "$(cairn ls "kubernetes/$namespace/" | jq '.segments | length')" 0
    quietly kubectl delete validatingadmissionpolicybinding refuse
    await_bound clone
}

try_to_create_again() { kubectl get "$1" -o json | kubectl create --dry-run=server -f - 2>&1 || true; }

case_postgres_snapshot() {
    local database began
    use_postgres
    need_snapshots
    for database in "${DATABASES[@]}"; do
        began=$(now)
        take_snapshot "$database" "data-$database-0"
        figure "$database: the snapshot takes" "$(since "$began")"
        quietly sql "$database" 'delete from rows'
        stop_app "$database"
        quietly k delete pvc "data-$database-0"
        restore_claim "data-$database-0" "$database" "$database"
        start_postgres "$database"
        check_rows "$database" "$began"
        delete_snapshot "$database"
    done
}

# With one replica, a leader may hold no copy of the source. At most one of them is its first holder.
case_copies_under_each_leader() {
    local round
    use_chart
    need_snapshots
    start_app app 2 'every: never, replicas: "1"'
    for round in 1 2 3; do
        write_note app "round-$round"
        take_snapshot "round-$round" app
        write_note app later
        restore_claim "restored-$round" app "round-$round"
        app "restored-$round" "restored-$round"
        expect_note "restored-$round" "round-$round"
        figure "a snapshot and its restore" "under host-$(leader)"
        stop_app "restored-$round"
        [ $round = 3 ] || change_leader
    done
}

# The clones' class is missing at first, so their source is certainly deleted before they are filled.
case_clone_that_follows_the_pruning_of_its_source() {
    local volume
    use_chart
    start_app old 1 'every: never'
    write_note old only-copy
    volume=$(volume_of old)
    stop_app old
    quietly k delete pvc old
    await "$volume is released" prints Released field "pv/$volume" .status.phase
    # Kubernetes records times in whole seconds.
    await "a later second begins" exceeds "$(date +%s)" date +%s
    clone_claim new delayed old
    await "a later second begins" exceeds "$(date +%s)" date +%s
    start_app old 1 'every: never'
    write_note old unrelated
    class delayed ''
    app new new
    expect_note new only-copy
    await "the source is deleted" is_gone "pv/$volume"
}

case_source_outlives_its_pending_copies() {
    local volume name
    use_chart
    need_snapshots
    start_app old 2 'every: never'
    write_note old only-copy
    volume=$(volume_of old)
    stop_app old
    clone_claim new late old
    size=1Mi clone_claim small late old
    apply <<< "# A snapshot without a content.
{apiVersion: $SNAPSHOT_API/v1, kind: VolumeSnapshot, metadata: {name: last}, spec: {source: {persistentVolumeClaimName: old}}}"
    quietly k delete pvc old
    namespace=default await_event "PersistentVolume/$volume" VolumeFailedDelete 'waits for the data'
    for name in new small; do await_claim_event $name SourceDeleted "kubectl patch pv $volume "; done
    # Neither a later claim of that name nor a later clone changes the source.
    start_app old 1 'every: never'
    write_note old unrelated
    clone_claim later late old
    class late ''
    serve_snapshot last "volumeHandle: $(name_of old)"
    restore_claim restored late last
    for name in new later restored; do app $name $name; done
    for name in new restored; do expect_note $name only-copy; done
    expect_note later unrelated
    await_claim_event small ProvisioningFailed 'at least that size'
    expect "the source" "$(field "pv/$volume" .status.phase)" Released
    quietly k delete pvc small
    await "the source is deleted" is_gone "pv/$volume"
}
