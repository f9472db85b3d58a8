# Volumes that are bound to another claim, and their backups.

use_namespace() {
    namespace=$1
    kubectl create namespace "$1" --dry-run=client -o json | apply
    await "the namespace admits pods" k get serviceaccount default
}

# release_volume CLAIM: deletes a claim without pods, and keeps its volume, which is then in `volume`.
release_volume() {
    volume=$(volume_of "$1")
    quietly kubectl patch pv "$volume" --patch 'spec: {persistentVolumeReclaimPolicy: Retain}'
    quietly k delete pvc "$1"
    await "$volume is released" prints Released field "pv/$volume" .status.phase
}

# bind_volume CLAIM CLASS: binds `volume` to a new claim, as Velero's data mover does.
bind_volume() {
    quietly kubectl patch pv "$volume" --patch \
        "spec: {claimRef: {namespace: $namespace, name: $1, uid: null, resourceVersion: null}, persistentVolumeReclaimPolicy: Delete}"
    claim "$1" "$2" '' "volumeName: $volume"
    await_bound "$1"
}

use_bucket() {
    create_bucket
    trap 'stop_clients; stop_bucket; rm -r "$bucket"' EXIT
    new_cluster
    start_bucket
    install_with_bucket
}

# Keeps only the bucket, and starts a cluster on one host.
lose_cluster() {
    lab down
    stop_bucket
    HOSTS=(1)
    new_cluster
    start_bucket
    install_with_bucket
}

unarchived_ms() { cairn apps | jq -e --arg name "$1" '.apps[] | select(.name == $name).unarchived_ms'; }

# Runs a program outside Kubernetes, with the bucket's credentials.
outside() { lab client env AWS_ACCESS_KEY_ID=lab AWS_SECRET_ACCESS_KEY=dummy "CAIRN_GLOBAL_KEY=$bucket/key" "$@"; }

case_backup_follows_its_volume() {
    local volume name earlier HOSTS=("${HOSTS[@]}")
    use_bucket
    use_namespace shop
    start_app db 1 'restore: auto, every: 1s'
    write_note db earlier
    await_upload db
    earlier=$(name_of db)
    stop_app db
    quietly k delete pvc db

    use_namespace mover
    for name in temporary reused; do
        claim $name db
        app $name $name
        write_note $name moved
        stop_app $name
        release_volume $name
        namespace=shop bind_volume "${name/temporary/db}" db
    done
    claim reused db
    app reused reused
    expect_no_note reused
    await_claim_event reused VolumeMoved 'moved to another claim'
    write_note reused own
    await_upload reused
    namespace=shop
    app db db
    expect_note db moved
    write_note db newest
    await_upload db

    lose_cluster
    class db 'restore: auto, every: 1s'
    use_namespace mover
    for name in temporary reused; do
        claim $name db
        app $name $name
    done
    expect_no_note temporary
    await_claim_event temporary VolumeMoved 'moved to another claim'
    expect_note reused own
    use_namespace shop
    claim db db
    app db db
    expect_note db newest
    quietly outside "$programs/cairn" load "$earlier" --from "$BUCKET_URL" --out "$bucket/earlier"
    expect "the earlier history" "$(cat "$bucket/earlier/note")" earlier
}

case_moved_backup_outlives_an_earlier_volume() {
    local volume earlier parameters='restore: auto, every: 1s, keepDeleted: 1s' HOSTS=(1)
    use_bucket
    use_namespace shop
    start_app db 1 "$parameters"
    write_note db earlier
    await_upload db
    stop_app db
    release_volume db
    earlier=$volume

    use_namespace mover
    start_app db 1 "$parameters"
    stop_app db
    release_volume db
    namespace=shop
    bind_volume db db
    app db db
    write_note db newest
    await_upload db
    # Only now does the earlier volume expire.
    quietly kubectl patch pv "$earlier" --patch 'spec: {persistentVolumeReclaimPolicy: Delete}'
    await "the earlier volume is deleted" is_gone "pv/$earlier"
    quietly outside "${CAIRN_RELEASED:?run tests/build-releases.sh}/0.4.0/cairn" load "$(name_of db)" \
        --from "$BUCKET_URL" --out "$bucket/loaded"
    expect "the note that 0.4.0 reads" "$(cat "$bucket/loaded/note")" newest

    lose_cluster
    use_namespace shop
    start_app db 1 "$parameters"
    expect_note db newest
}

case_move_that_the_bucket_has_missed() {
    local volume HOSTS=(1)
    use_bucket
    use_namespace shop
    start_app db 1 'restore: auto, every: 1s'
    write_note db moved
    await_upload db
    stop_app db
    release_volume db
    stop_bucket
    use_namespace store
    bind_volume db db
    await_claim_event db NotBackedUp 'may not know'
    quietly k delete pvc db
    await "$volume is released" prints Released field "pv/$volume" .status.phase
    start_bucket
    namespace=default await_event "PersistentVolume/$volume" VolumeFailedDelete 'has not recorded'
    claim db db
    await_claim_event db ProvisioningFailed 'has not recorded'
    quietly k delete pvc db
    namespace=shop
    claim db db
    await_claim_event db ProvisioningFailed 'was last bound to another claim'

    namespace=store
    bind_volume db db
    app db db
    expect_note db moved
    namespace=shop
    app db db
    expect_no_note db
}

case_move_back_that_the_bucket_has_missed() {
    local volume HOSTS=(1)
    use_bucket
    use_namespace shop
    start_app db 1 'restore: auto, every: 1s'
    write_note db moved
    await_upload db
    stop_app db
    # The manual's recipe, while GitOps creates the former claim again.
    volume=$(volume_of db)
    quietly kubectl patch pv "$volume" --patch 'spec: {persistentVolumeReclaimPolicy: Retain}'
    quietly kubectl patch pv "$volume" --patch 'spec: {claimRef: {namespace: store, uid: null, resourceVersion: null}}'
    quietly k delete pvc db
    claim db db
    await_claim_event db ProvisioningFailed 'is about to be bound again'
    quietly k delete pvc db
    use_namespace store
    claim db db
    app db db
    expect_note db moved
    await "the bucket has recorded the move" prints "$(field pvc/db .metadata.uid)" \
        field "pv/$volume" '.metadata.annotations.csi\.cairn\.internal/recorded'
    stop_app db

    release_volume db
    stop_bucket
    namespace=shop
    bind_volume db db
    await_claim_event db NotBackedUp 'may not know'
    quietly k delete pvc db
    start_bucket
    namespace=default await_event "PersistentVolume/$volume" VolumeFailedDelete 'has not recorded'
    quietly kubectl delete pv "$volume"
    namespace=store
    claim db db
    app db db
    expect_no_note db
    await_claim_event db VolumeMoved 'moved to another claim'
}

case_teardown_leaves_the_backup() {
    local volume parameters='restore: auto, every: 1s, keepDeleted: 1h' HOSTS=(1)
    use_bucket
    use_namespace shop
    start_app db 1 "$parameters"
    write_note db kept
    stop_app db
    await "the last save is uploaded" prints 0 unarchived_ms "$(name_of db)"
    volume=$(volume_of db)
    quietly k delete pvc db
    await "$volume is released" prints Released field "pv/$volume" .status.phase
    quietly kubectl delete pv "$volume"
    expect "names" "$(names_in_namespace)" 0
    claim db db
    app db db
    expect_note db kept
}

case_claims_that_continue_a_volume() {
    local volume name version HOSTS=(1)
    use_bucket
    use_namespace shop
    start_app db 1 'restore: auto, every: 1s'
    write_note db first
    stop_app db
    release_volume db
    claim db db
    app db db
    expect_note db first
    # The released volume returns beside its successor.
    bind_volume twin db
    app twin twin
    await_claim_event twin VolumeShared "$(volume_of db)"
    await_event Pod/twin-0 FailedMount 'was bound first'
    clone_claim clone db twin
    await_claim_event clone ProvisioningFailed 'was bound first'
    stop_app twin
    quietly k delete pvc clone twin

    write_note db precious
    stop_app db
    name=$(name_of db)
    start_app seed 1 'every: 1s'
    write_note seed seed
    resize db 2Gi
    await "the volume has grown" prints 2Gi field "pv/$(volume_of db)" .spec.capacity.storage
    app db db
    await_upload db
    stop_app db
    version=$(segment "$name" .head)
    quietly k delete pvc db
    clone_claim db db seed
    quietly k annotate pvc db "$DRIVER/source=use"
    await_claim_event db DataReplaced "cairn rollback $name --version $version"
    app db db
    expect_note db seed
    expect "the room for a rollback" "$(field pvc/db .status.capacity.storage)" 2Gi
    for _ in 1 2; do await_save db; done
    stop_app db
    quietly cairn rollback "$name" --version "$version"
    app db db
    expect_note db precious
}

case_backup_that_is_taken_over_or_behind() {
    local name=kubernetes/shop/db version HOSTS=(1)
    use_bucket
    use_namespace shop
    mkdir "$bucket/files"
    echo foreign > "$bucket/files/note"
    chmod -R a+rwX "$bucket/files"
    # Another cluster has just saved the claim's name.
    quietly outside sh -ec '
        "$0/cairnd" dev --nodes 1 --storage-nodes 0 --dir "$1/other" \
            --set "global.url=$2" --set global.layout=history --set "global.key=$1/key" &
        trap "kill $!; wait" EXIT
        "$0/cairn" --timeout 60s save "$3" "$1/files" --replicas 0 --ack global' "$programs" "$bucket" "$BUCKET_URL" $name
    start_app db 1 'restore: auto, every: 1s'
    await_claim_event db BackupTakenOver 'may still run'
    expect_note db foreign

    await_upload db
    stop_bucket
    write_note db late
    stop_app db
    await "the bucket is behind" exceeds 0 unarchived_ms $name
    version=$(segment $name .head)
    quietly kubectl delete daemonset/cairn --namespace $SYSTEM --cascade=foreground
    await_claim_event db NotBackedUp "the bucket lacks version $version "
    start_bucket
    helm_upgrade
    await "the last save is uploaded" prints 0 unarchived_ms $name

    # The manual's recipe for a history whose data the cluster has deleted.
    quietly k delete pvc db
    quietly cairn rm $name --yes
    start_app other 1 ''
    outside "$programs/cairn" load $name --from "$BUCKET_URL" --out - | k exec -i other-0 -- tar -x -C /data
    expect_note other late
}

case_temporary_claim_leaves_no_data() {
    local name volume HOSTS=(1)
    use_bucket
    use_namespace shop
    # The class of the manual's recipe for Velero.
    sed -n '/name: cairn-temporary/,/^```/s/^parameters: {\(.*\)}$/\1/p' "$root/docs/kubernetes.md" > "$state/parameters"
    class temporary "$(grep . "$state/parameters")"
    start_app db 1 'restore: auto'
    write_note db secret
    clone_claim temporary temporary db
    await_bound temporary
    name=$(name_of temporary) volume=$(volume_of temporary)
    await "the bucket has the copy" prints 1 uploaded "$name"
    quietly k delete pvc temporary
    await "the volume is deleted" is_gone "pv/$volume"
    quietly matches 'has no version' history_or_error "$name"
    expect "names" "$(names_in_namespace)" 1
}

# resume_database NAME: starts it on its claim, and checks all rows in `$ledgers`, to which `pause_database` adds.
resume_database() {
    sed "s/storageClassName: NAME/storageClassName: year/; s/NAME/$1/g" "$here/support/postgres.yaml" | apply
    start_clients "$1"
    cat "$ledgers" >> "$state/$1.ledger"
    check_rows "$1"
}

pause_database() {
    stop_app "$1"
    stop_clients
    cp "$state/$1.ledger" "$ledgers"
}

case_postgres_through_a_year() {
    local release=0.4.0 commit=f2ed6c9e volume ledgers HOSTS=("${HOSTS[@]}")
    create_bucket
    trap 'stop_clients; stop_bucket; rm -r "$bucket"' EXIT
    ledgers=$bucket/ledger
    : > "$ledgers"
    programs=${CAIRN_RELEASED:?run tests/build-releases.sh}/$release new_cluster
    start_bucket
    git -C "$root" archive $commit deploy | tar -x -C "$state"
    CHART=$state/deploy/helm/cairn install_with_bucket
    use_namespace shop
    class year 'restore: auto, enforceSize: "true"'
    resume_database first

    lab cairn-image "$programs"
    helm_upgrade --set "image=$(other_image)"
    quietly eventually cairn cluster upgrade --now
    need_snapshots
    ledger first > "$bucket/before"
    take_snapshot before data-first-0
    check_rows first
    pause_database first

    clone_claim data-second-0 year data-first-0
    quietly k delete pvc data-first-0 --wait=false
    resume_database second
    pause_database second
    restore_claim data-restored-0 year before
    ledgers=$bucket/before resume_database restored
    ledgers=$bucket/before pause_database restored

    release_volume data-second-0
    use_namespace store
    bind_volume data-second-0 year
    resume_database second
    resize data-second-0 2Gi
    await "the claim has grown" prints 2Gi field pvc/data-second-0 .status.capacity.storage
    check_rows second
    pause_database second
    helm_uninstall

    lose_cluster
    class year 'restore: auto, enforceSize: "true"'
    use_namespace store
    resume_database second
    expect "the request and the size" "$(field pvc/data-second-0 '.spec.resources.requests.storage} {.status.capacity.storage')" '1Gi 2Gi'
}
