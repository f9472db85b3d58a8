# Volumes that fill their claim or their host.

# fill APP FILE MIB: prints the outcome.
fill() { in_app "$1" "head -c $(($3 << 20)) /dev/urandom | dd of=/data/$2 bs=64k 2>&1 && echo written; true"; }
resize() { quietly k patch pvc "$1" --patch "spec: {resources: {requests: {storage: $2}}}"; }

# statistics HOST CLAIM: prints the use and the size that the kubelet reports, in MiB.
statistics() {
    kubectl get --raw "/api/v1/nodes/host-$1/proxy/stats/summary" | jq -r --arg namespace "$namespace" --arg name "$2" \
        '.pods[].volume[]? | select(.pvcRef == {$name, $namespace}) | [.usedBytes, .capacityBytes | . / 1048576 | floor] | join(" ")'
}

case_sizes() {
    local containers
    use_chart
    size=16Mi start_app soft 1 ''
    quietly matches written fill soft file 20
    size=100Ti claim huge cairn
    await_claim_event huge TooLarge '100.00 TiB'

    size=16Mi start_app hard 1 'enforceSize: "true"'
    containers=$(containers_of hard-0)
    quietly matches 'No space left' fill hard first 20
    await_claim_event hard VolumeFull '16.00 MiB'
    quietly in_app hard 'rm /data/first'
    quietly matches written fill hard second 12
    resize hard 32Mi
    await "the claim has grown" prints 32Mi field pvc/hard .status.capacity.storage
    await "the pod sees that" matches ' 32768 ' in_app hard 'df -k /data'
    quietly matches written fill hard third 12
    [[ $(not resize hard 8Mi 2>&1) == *'can not be less'* ]] || fail "the claim could shrink"
    expect "the containers" "$(containers_of hard-0)" "$containers"

    await_claim_event soft VolumeFull "raise the claim's request"
    await "the kubelet reports soft" prints '20 16' statistics 1 soft
    await "the kubelet reports hard" prints '24 32' statistics 1 hard
}

large_files() { lab exec 1 find $HOST_DIR/volumes -name large; }

# Leaves the volume without a pod, and with a last save that keeps failing.
overfill() {
    quietly matches written fill app large 180
    await_claim_event app LowOnRoom 'host-1 has .* free'
    quietly k delete statefulset app
    quietly k delete pod app-0 --force 2> /dev/null
    await "the volume is unmounted" prints '' lab exec 1 find $HOST_DIR/volumes -name '*.published'
    await_claim_event app SaveFailed .
}

case_volume_too_large_to_save() {
    local HOSTS=(1) volume
    new_cluster "mkdir -p $HOST_DIR; mount -t tmpfs -o size=400m,mode=755 small $HOST_DIR"
    helm_install
    new_namespace app
    start_app app 1 'every: never'
    volume=$(volume_of app)
    write_note app saved
    stop_app app
    app app app
    overfill
    quietly matches large large_files
    quietly kubectl annotate pv "$volume" "$DRIVER/discard="
    await "the files are discarded" prints '' large_files
    app app app
    expect_note app saved

    overfill
    quietly k delete pvc app
    await "the volume is deleted" is_gone "pv/$volume"
    expect "the files" "$(large_files)" ''
}
