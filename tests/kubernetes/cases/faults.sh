# Faults of hosts, disks and the network.

# Counts the failed attempts of a host's kubelet to start a pod.
failed_starts() { grep -E "Error syncing pod.*(CreatePodSandbox|StartContainer).*$2" "$state/log/host-$1-kubelet.log" | wc -l; }

warns_of() { cairn apps | jq -r '.. | .warnings? // empty | .[].message' | grep "$namespace.$1"; }

case_partitioned_host() {
    local app
    local -A uids
    use_chart
    start_app whole 2 'every: 1s'
    mount='subPath: part' start_app part 2 'every: 1s'
    for app in whole part; do
        write_note $app saved
        await_save $app
        uids[$app]=$(uid_of $app-0)
        runs 2 "${uids[$app]}" sh
    done
    lab cut-node 2
    for app in whole part; do
        await "the pod is replaced" is_replaced $app-0 "${uids[$app]}"
        not runs 2 "${uids[$app]}" sh
        expect_note $app saved
    done
    await_claim_event whole FailedOver host-2
    await "the host is tainted" matches $DRIVER taints
    for app in whole part; do
        await "the old kubelet fails to restart the pod" exceeds 0 failed_starts 2 "${uids[$app]}"
        not runs 2 "${uids[$app]}" sh
    done
    lab heal-node 2
    await_claim_event whole StateSetAside 'on host-2: .*data.replaced'
    expect "the files set aside" "$(cat "$state/host-2$HOST_DIR"/volumes/*"$namespace"_whole*/data.replaced/note)" saved
    await "the status warns of them" warns_of 'whole.*data.replaced on host-2'
    rm -r "$state/host-2$HOST_DIR"/volumes/*"$namespace"_whole*/data.replaced
    await "the warning ends" not warns_of 'whole.*data.replaced on host-2'
    await_chart
}

# Kubernetes works, but Cairn's nodes do not reach each other. The new pod is sent away from the unsaved files.
case_lost_quorum() {
    local host uid
    use_chart
    start_app app 1 'every: never'
    write_note app unsaved
    uid=$(uid_of app-0)
    schedule_only_on 2
    for host in 2 3; do block $host 'tcp dport 7420-7421'; done
    await_claim_event app QuorumLost .
    await "the pod is fenced" not runs 1 "$uid" sh
    await_event Pod/app-0 Fenced .
    [[ $(taints) != *$DRIVER* ]] || fail "a host was tainted"
    for host in 2 3; do unblock $host; done
    await "the pod is replaced" is_replaced app-0 "$uid"
    expect_note app unsaved
}

case_host_reboots_within_the_lease() {
    use_chart
    start_app app 2 'every: never, lease: 5m'
    write_note app unsaved
    lab kill-node 2
    lab start-node 2
    expect_note app unsaved
}

case_host_returns_with_an_empty_disk() {
    local cluster
    use_chart
    cluster=$(cluster_id)
    start_app app 1 'every: 1s'
    write_note app saved
    await_save app
    lab kill-node 1
    rm -r "$state/host-1${HOST_DIR:?}"
    lab start-node 1
    expect_note app saved
    namespace=default await_event Node/host-1 MemberReplaced .
    await_chart
    expect "the cluster of host-1" "$(cluster_id)" "$cluster"
    stop_app app
    schedule_only_on 1
    app app app
    expect_note app saved
}

# No version can have directories that are nested so deeply.
case_last_save_fails() {
    use_chart
    start_app app 1 'every: never'
    write_note app unsaved
    quietly in_app app "mkdir -p /data/$(printf 'deep/%.0s' {1..300})"
    move_app app 2
    await_claim_event app SaveFailed .
    sleep $((2 * LEASE_SECONDS))
    expect "the holder of the lease" "$(segment "$(name_of app)" .lease.owner)" host-1
    quietly not is_ready app-0
    rm -r "$state/host-1$HOST_DIR"/volumes/*"$namespace"*/data/deep
    expect_note app unsaved
}

# The kubelet gives up a call after 120 s. At this rate, the load would take five minutes.
case_load_outlasts_the_kubelet() {
    local digest
    use_chart
    start_app app 1 'every: never, replicas: "0"'
    digest=$(in_app app 'head -c 64000000 /dev/urandom | tee /data/large | md5sum')
    block 2 'tcp sport 7421 limit rate over 200 kbytes/second'
    move_app app 2
    sleep 125
    await_event Pod/app-0 FailedMount load
    quietly not is_ready app-0
    unblock 2
    expect "the file's digest" "$(in_app app 'md5sum < /data/large')" "$digest"
}

# The kubelet lives, so the driver deletes the fenced pod. Its replacement must stay off the host.
case_only_cairn_is_partitioned() {
    use_chart
    start_app app 2 'every: 1s'
    write_note app saved
    await_save app
    schedule_only_on 2
    block 2 'tcp dport 7420-7421'
    await "the new pod avoids the host" matches Unschedulable field pod/app-0 .status.conditions
    schedule_anywhere
    await "the pod has moved" matches '[13]' host_of app-0
    expect_note app saved
    unblock 2
    await_chart
}

case_api_server_unreachable() {
    local host containers
    use_chart
    start_app app 2 'every: 1s, lease: 5s'
    containers=$(containers_of app-0)
    for host in "${HOSTS[@]}"; do block "$host" 'tcp dport 6443'; done
    claim late cairn
    sleep $((2 * LEASE_SECONDS))
    await_save app
    [[ $(taints) != *$DRIVER* ]] || fail "a host was tainted"
    for host in "${HOSTS[@]}"; do unblock "$host"; done
    await "the claim is bound" prints Bound field pvc/late .status.phase
    expect "the containers" "$(containers_of app-0)" "$containers"
}

# token_days HOST: the lifetime of the driver's token, which only a kubelet renews.
token_days() {
    in_driver "$1" cat /var/run/secrets/kubernetes.io/serviceaccount/token |
        jq -R 'split(".")[1] | gsub("-"; "+") | gsub("_"; "/") | @base64d | fromjson | (.exp - .iat) / 86400 | floor'
}

# The deletion stands for the end of the pod's toleration, which takes five minutes.
case_only_the_kubelet_dies() {
    local uid kubelet
    use_chart
    spec='shareProcessNamespace: true' start_app app 2 'every: never'
    write_note app unsaved
    uid=$(uid_of app-0)
    quietly exceeds 1 token_days 2
    kubelet=$(lab exec 2 pgrep -x kubelet)
    lab exec 2 bash -c "kill -STOP $kubelet"
    await "Kubernetes gives up on the host" matches unreachable taints
    runs 2 "$uid" sh
    quietly k delete pod app-0 --wait=false
    await_claim_event app FailedOver 'repair the kubelet'
    await "the pod is replaced" is_replaced app-0 "$uid"
    not runs 2 "$uid" sh
    expect_note app unsaved
    expect "the orderly stops" "$(in_app app 'grep terminated /data/log | wc -l')" 1
    lab exec 2 bash -c "kill -KILL $kubelet"
    await_chart
    move_app app 2
    expect_note app unsaved
}
