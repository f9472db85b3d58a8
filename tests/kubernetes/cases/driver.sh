# Restarts of the driver under running pods.

# processes_of HOST SUBCOMMAND: the ids, in the host's own namespace, of the processes `cairn kubernetes SUBCOMMAND`.
processes_of() { lab exec "$1" pgrep -f "^[^ ]*cairn kubernetes ($2)"; }

case_driver_killed_during_a_cut() {
    local containers freezer processes
    use_chart
    start_app app 1 'every: 1s, lease: 2m'
    containers=$(containers_of app-0)
    freezer=$(cgroup_of 1 "$(uid_of app-0)")/freezer.state
    processes=$(processes_of 1 'driver|volume|guard' | xargs)
    lab exec 1 bash -c "kill -STOP $processes"
    echo FROZEN > "$freezer"
    lab exec 1 bash -c "kill -KILL $processes"
    await "the pod is thawed" prints THAWED cat "$freezer"
    await_save app
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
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

# As during a slow pull, Cairn's new pod lacks its image for two leases.
case_driver_absent_for_longer_than_the_lease() {
    local containers image images=(lab exec 2 ctr --namespace k8s.io images)
    use_chart
    start_app app 2 'every: 1s'
    containers=$(containers_of app-0)
    image=$(namespace=$SYSTEM field daemonset/cairn '.spec.template.spec.containers[0].image')
    quietly "${images[@]}" remove "$image"
    quietly kubectl delete pod --namespace $SYSTEM "$(driver_on 2)"
    sleep $((2 * LEASE_SECONDS))
    expect "drivers on host-2" "$(lab exec 2 pgrep -cf '^[^ ]*cairn kubernetes driver')" 0
    quietly "${images[@]}" tag "$(tr 12 21 <<< "$image")" "$image"
    await_save app
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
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
    echo FROZEN > "$(cgroup_of 2 "$uid")/freezer.state"
    lab kill-node 2
    await "the pod is replaced" is_replaced app-0 "$uid"
    expect_note app synced
}
