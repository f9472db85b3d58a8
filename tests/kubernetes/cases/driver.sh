# Restarts of the driver under running pods.

# processes_of HOST SUBCOMMAND: the ids, in the host's own namespace, of the processes `cairn kubernetes SUBCOMMAND`.
processes_of() { lab exec "$1" pgrep -f "^[^ ]*cairn kubernetes ($2)"; }

case_driver_killed_during_a_cut() {
    local host containers cgroup processes
    use_chart
    for host in 1 2; do
        start_app app$host $host 'every: 1s, lease: 2m'
        containers=$(containers_of app$host-0)
        cgroup=$(cgroup_of $host "$(uid_of app$host-0)")
        processes=$(processes_of $host 'driver|volume|guard' | xargs)
        lab exec $host bash -c "kill -STOP $processes"
        freeze "$cgroup"
        not is_thawed "$cgroup"
        lab exec $host bash -c "kill -KILL $processes"
        await "the pod is thawed" is_thawed "$cgroup"
        await_save app$host
        expect "the pod's containers" "$(containers_of app$host-0)" "$containers"
    done
}

case_driver_killed_under_a_mount() {
    local uid
    use_chart
    start_app app 1 'every: never, capture: mount'
    write_note app unsaved
    uid=$(uid_of app-0)
    lab exec 1 bash -c "kill -KILL $(processes_of 1 'driver|volume' | xargs)"
    await "the pod is replaced" is_replaced app-0 "$uid"
    expect_note app unsaved
}

case_guard_and_agent_killed_singly() {
    local containers part
    use_chart
    start_app app 2 'every: 1s'
    containers=$(containers_of app-0)
    for part in guard volume; do
        lab exec 2 bash -c "kill -KILL $(processes_of 2 $part | xargs)"
        await_save app
    done
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
}

case_agent_hangs() {
    local containers
    use_chart
    start_app app 2 'every: 1s, lease: 30s'
    containers=$(containers_of app-0)
    lab exec 2 bash -c "kill -STOP $(processes_of 2 "volume .*$namespace" | xargs)"
    await_claim_event app AgentFailed hung
    await_save app
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
}

# As during a slow pull, Cairn's new pod on the host lacks its image.
remove_driver() {
    quietly lab exec "$1" ctr --namespace k8s.io images remove "$(current_image)"
    quietly kubectl delete pod --namespace $SYSTEM "$(driver_on "$1")"
}

return_driver() {
    expect "drivers on host-$1" "$(lab exec "$1" pgrep -cf '^[^ ]*cairn kubernetes driver')" 0
    quietly lab exec "$1" ctr --namespace k8s.io images tag "$(other_image)" "$(current_image)"
}

case_driver_absent_for_longer_than_the_lease() {
    local containers
    use_chart
    start_app app 2 'every: 1s'
    containers=$(containers_of app-0)
    remove_driver 2
    sleep $((2 * LEASE_SECONDS))
    return_driver 2
    await_save app
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
}

case_driver_absent_during_a_partition() {
    local uid
    use_chart
    start_app app 2 'every: 1s'
    uid=$(uid_of app-0)
    remove_driver 2
    runs 2 "$uid" sh
    lab cut-node 2
    await "the pod is replaced" is_replaced app-0 "$uid"
    not runs 2 "$uid" sh
    return_driver 2
}

# The lab itself must be able to cut the power at the worst moment.
case_host_killed_with_a_frozen_pod_and_a_hung_mount() {
    local uid
    use_chart
    start_app app 2 'sync: "true"'
    quietly in_app app 'echo synced > /data/note && sync /data/note'
    uid=$(uid_of app-0)
    lab exec 2 bash -c "kill -STOP $(processes_of 2 'volume|guard' | xargs)"
    lab exec 2 setsid --fork sh -c "cd $HOST_DIR/volumes/*$namespace*/data && touch hung" < /dev/null &> /dev/null
    freeze "$(cgroup_of 2 "$uid")"
    lab kill-node 2
    await "the pod is replaced" is_replaced app-0 "$uid"
    expect_note app synced
}

upgraded_hosts() {
    kubectl get pods --namespace $SYSTEM -o json |
        jq -r --arg image "$(current_image)" '.items[] | select(.spec.containers[0].image == $image).spec.nodeName[-1:]'
}

# Any host may be upgraded first, so each has a pod with a mount.
case_upgrade_awaits_a_disruption_budget() {
    local host first budget
    local -A uids
    use_chart
    budget=$namespace/all
    for host in "${HOSTS[@]}"; do
        start_app "app$host" "$host" 'sync: "true"'
        write_note "app$host" kept
        uids[$host]=$(uid_of "app$host-0")
    done
    quietly k create poddisruptionbudget all --selector test --min-available 3
    quietly helm upgrade cairn "$CHART" --namespace $SYSTEM --reset-then-reuse-values --set "image=$(other_image)"
    await "one host is upgraded" matches '^[123]$' upgraded_hosts
    first=$(upgraded_hosts)
    namespace=$SYSTEM await_event "Pod/$(driver_on "$first")" UpgradeWaits "$budget"
    await "its pod is replaced" is_replaced "app$first-0" "${uids[$first]}"
    await "all hosts vote" prints 3 voters
    namespace=$SYSTEM await_event "Pod/$(driver_on "$first")" Unhealthy "$budget"
    expect "the upgraded hosts" "$(upgraded_hosts)" "$first"
    quietly k patch pdb all --patch 'spec: {minAvailable: 2}'
    await_chart
    for host in "${HOSTS[@]}"; do expect_note "app$host" kept; done
}
