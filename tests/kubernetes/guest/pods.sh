# Pods on a host with only cgroup v2, whose cgroups belong to systemd.

# slice_of UID: the cgroup of a pod without resource requests.
slice_of() { echo "/sys/fs/cgroup/kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-pod${1//-/_}.slice"; }

start_guest_app() { start_app app $GUEST "lease: $GUEST_LEASE, pauseMax: $GUEST_PAUSE_MAX, $1"; }

await_saved_note() {
    write_note app "$1"
    await "the note is saved" prints "$1" saved_file "$(name_of app)" note
}

# await_failover UID NOTE
await_failover() {
    await "the pod is replaced" is_replaced app-0 "$1"
    expect "the new pod's host" "$(host_of app-0)" 1
    expect_note app "$2"
}

# Counts the failed attempts of the guest's kubelet to start a pod.
failed_guest_starts() {
    guest journalctl --unit kubelet --output cat | grep -cE "Error syncing pod.*(CreatePodSandbox|StartContainer).*$1" || true
}

is_guest_off() { matches "host-$GUEST +down" lab status; }

case_pod_is_cut_before_and_after_a_restart_of_the_driver() {
    local containers slice guard
    use_guest
    start_guest_app 'every: 5s'
    containers=$(containers_of app-0)
    slice=$(slice_of "$(uid_of app-0)")
    await_pause "$slice"
    await_saved_note before

    guard=$(processes_of $GUEST "guard .*$namespace")
    remove_driver $GUEST
    guest systemctl daemon-reload
    expect "the cgroup of the surviving guard" "$(guest cat "/proc/$guard/cgroup")" 0::/cairn-guards
    return_driver $GUEST
    await_guest
    await_pause "$slice"
    await_saved_note after
    expect "the pod's containers" "$(containers_of app-0)" "$containers"
}

case_fence_of_a_pod_survives_a_reload() {
    local uid slice failures
    use_guest
    start_guest_app 'every: 5s'
    await_saved_note saved
    uid=$(uid_of app-0)
    slice=$(slice_of "$uid")
    has_state "$slice" 'populated 1'
    lab cut-node $GUEST
    await_failover "$uid" saved
    expect_fenced "$slice"

    guest systemctl daemon-reload
    failures=$(failed_guest_starts "$uid")
    await "the old kubelet fails to restart the pod" exceeds "$failures" failed_guest_starts "$uid"
    expect_fenced "$slice"
    guest sh -c "test -L /var/lib/kubelet/pods/$uid/volumes/kubernetes.io~csi/*/mount" || fail "the pod's mount is not blocked"
    figure "pids.max after the reload" "$(guest cat "$slice/pids.max")"
    lab heal-node $GUEST
    await "the fenced pod's slice is removed" guest test ! -e "$slice"
}

case_synced_write_survives_a_partition() {
    local uid
    use_guest
    start_guest_app 'every: never, sync: "true"'
    uid=$(uid_of app-0)
    quietly in_app app 'echo synced > /data/note && sync /data/note'
    lab cut-node $GUEST
    await_failover "$uid" synced
    expect_fenced "$(slice_of "$uid")"
}

case_power_off_saves_the_last_write() {
    local uid began
    use_guest
    start_guest_app 'every: never'
    uid=$(uid_of app-0)
    await "the kubelet delays a shutdown" matches kubelet guest systemd-inhibit --list
    write_note app last
    quietly cairn load "$(name_of app)" --out "$state/loaded" --force
    [ ! -e "$state/loaded/note" ] || fail "the note was saved before the power-off"
    began=$(now)
    guest systemctl poweroff
    await "the guest is off" is_guest_off
    figure "power-off" "$(since "$began")"
    await_failover "$uid" last
    figure "until the note is read on host-1" "$(since "$began")"
}
