# PostgreSQL in clusters of its own: after the loss of a whole cluster, on one host, and through an upgrade from a release.

# The same manifests in any cluster. `plain` has no parameter `restore`.
apply_shop() {
    local name
    namespace=shop
    quietly kubectl create namespace shop
    await "the namespace admits pods" k get serviceaccount default
    class cuts 'restore: auto'
    class careful 'restore: confirm, every: 1s'
    class plain 'every: 1s'
    start_postgres cuts
    for name in careful plain; do
        claim $name $name
        app $name $name
    done
}

case_postgres_loses_its_cluster() {
    local saved name began late late_since HOSTS=("${HOSTS[@]}")
    create_bucket
    trap 'stop_clients; stop_bucket; rm -r "$bucket"' EXIT
    new_cluster
    start_bucket
    install_with_bucket
    apply_shop
    for name in careful plain; do write_note $name first; done
    quietly sql cuts 'select 1'
    quietly kubectl delete namespace shop
    apply_shop
    expect_note careful first
    expect_no_note plain

    start_clients cuts
    await_rows cuts
    for name in careful plain; do write_note $name second; done
    await_upload careful
    saved=$(now)
    await_upload data-cuts-0
    lab down
    stop_bucket
    cp "$state/cuts.ledger" "$bucket/"

    HOSTS=(1)
    new_cluster
    install_with_bucket
    apply_shop
    await_claim_event data-cuts-0 ProvisioningFailed 'waits for its backup.*cairn global status'
    expect "the database" "$(field pod/cuts-0 .status.phase)" Pending
    # This claim cannot have a backup, so it does not wait.
    expect_no_note plain
    # Its class is missing, so this clone stays unbound until the end.
    clone_claim late late plain
    late_since=$(now)
    # The bucket serves reads before `start_bucket` returns, so the database may start meanwhile.
    began=$(now)
    start_bucket
    start_clients cuts
    cat "$bucket/cuts.ledger" >> "$state/cuts.ledger"
    DATABASES=(cuts)
    await_successors "$began"
    check_rows cuts "$saved"
    await_upload plain
    await_claim_event careful ProvisioningFailed 'cairn global adopt kubernetes/shop/careful --force'
    quietly cairn global adopt kubernetes/shop/careful --force
    expect_note careful second
    await_upload data-cuts-0

    write_note plain seed
    stop_app careful
    quietly k delete pvc careful
    clone_claim careful careful plain
    await_claim_event careful ProvisioningFailed 'would replace version'
    quietly k annotate pvc careful "$DRIVER/source=use"
    app careful careful
    expect_note careful seed
    quietly kubectl delete storageclass plain
    class plain 'restore: auto'
    await_claim_event plain NotBackedUp 'would start empty'

    class brief 'keepDeleted: 1s, every: 1s'
    claim brief brief
    app brief brief
    await_bound brief
    await_upload brief
    name=$(name_of brief)
    stop_app brief
    quietly k delete pvc brief
    await "the history is deleted" matches 'has no version' history_or_error "$name"

    # After a restore of etcd, a volume may look unused, or a claim unbound, although only the bucket has its data.
    late=kubernetes/shop/late/$(field pvc/late .metadata.uid | cut -c -8)
    install -D /dev/stdin "$state/late/note" <<< own
    quietly cairn save "$late" "$state/late"
    await "the bucket has $late" prints 1 uploaded "$late"
    await_upload plain
    stop_app plain
    stop_bucket
    for name in "$(name_of plain)" "$late"; do quietly cairn rm "$name" --yes; done
    quietly kubectl annotate pv "$(field pvc/plain .spec.volumeName)" "$DRIVER/used-"
    quietly k delete events --all
    app plain plain
    await_claim_event plain Waiting 'cannot reach its global storage'
    expect "the pod" "$(field pod/plain-0 .status.phase)" Pending
    clone_claim twin brief plain
    app twin twin
    await_claim_event twin ProvisioningFailed 'may have a backup'
    start_bucket
    for name in twin plain; do expect_note $name seed; done
    await "the claim is older than two minutes" exceeds $((late_since + 120000000)) now
    class late ''
    app late late
    expect_note late own
}

# `sync` needs a second host.
case_postgres_on_one_host() {
    local HOSTS=(1) DATABASES=(cuts) began
    new_cluster
    helm_install
    await_chart
    start_databases
    helm_upgrade --set "image=$(other_image)"
    check_databases
    began=$(now)
    lab kill-node 1
    lab start-node 1
    ledger cuts > "$state/earlier.ledger"
    start_clients cuts
    cat "$state/earlier.ledger" >> "$state/cuts.ledger"
    await_successors "$began"
    check_databases
}

case_postgres_upgrade_from_release() {
    local release=0.3.0 commit=dcadb006 began
    programs=${CAIRN_RELEASED:?run tests/build-releases.sh}/$release new_cluster
    git -C "$root" archive $commit deploy | tar -x -C "$state"
    CHART=$state/deploy/helm/cairn helm_install
    await_chart
    start_databases
    lab cairn-image "$programs"
    helm_upgrade --set "image=$(other_image)"
    quietly eventually cairn cluster upgrade --now
    check_databases
    expect "instances of cuts" "$(instances cuts)" 1

    resize data-cuts-0 2Gi
    await "the claim has grown" prints 2Gi field pvc/data-cuts-0 .status.capacity.storage
    # This volume has no label for the scheduler, so a second pod can reach another host.
    schedule_only_on "$via"
    app far data-cuts-0
    await_claim_event data-cuts-0 Waiting "host-$host"
    stop_app far
    await_cut
    began=$(now)
    lab kill-node "$host"
    await "cuts resumes" first_row_since cuts "$began"
    check_databases "$saved"
}
