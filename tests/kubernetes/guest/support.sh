# The cluster of `run --guest`: host-1 is the only voter, and host-2 is the guest.

HOSTS=(1 2)
GUEST=2
export CAIRN_LAB_GUEST=$GUEST
# These limits allow for the emulated processor.
GUEST_LEASE=60s
GUEST_PAUSE_MAX=20s

guest() { lab exec $GUEST "$@"; }

# Each readiness probe starts runc, which takes the guest seconds.
relax_probes() {
    quietly kubectl patch daemonset/cairn --namespace $SYSTEM --patch 'spec: {template: {spec: {
        initContainers: [{name: cairnd, startupProbe: {periodSeconds: 5}, livenessProbe: {periodSeconds: 60}}],
        containers: [{name: driver, readinessProbe: {periodSeconds: 30, timeoutSeconds: 60}}]}}}'
}

nodes_up() { cairn --timeout 3s node ls --state up | jq '.nodes | length'; }

# The taints make host-1 create the cluster, so that the guest can fail without the quorum.
install_guest() {
    expect "the guest's cgroups" "$(guest findmnt --noheadings --raw --types cgroup,cgroup2 --output FSTYPE,TARGET)" 'cgroup2 /sys/fs/cgroup'
    lab postgres-image
    quietly kubectl taint nodes --all test:NoSchedule
    helm_install
    relax_probes
    quietly kubectl taint node host-1 test-
    await "host-1 has created the cluster" prints 1 voters
    quietly kubectl taint node host-$GUEST test-
}

await_guest() {
    await "both hosts are members" prints 2 nodes_up
    await "the guest's driver is ready" is_driver_ready $GUEST
    await "no host is tainted" prints '' taints
}

use_guest() {
    via=1
    use_installation guest
    await_guest
    new_namespace app
}

# has_state CGROUP LINE: a line of cgroup.events, such as "frozen 1".
has_state() { guest grep -qx "$2" "$1/cgroup.events"; }

# Runs on the guest, and polls without a delay because a pause is short.
until_frozen() { until { read -r _; read -r _ frozen; } < "$1/cgroup.events" && [ "$frozen" = 1 ]; do :; done; }

await_pause() {
    has_state "$1" 'populated 1'
    guest timeout "$WAIT_SECONDS" bash -c "$(declare -f until_frozen); until_frozen $1" || fail "$1 was never frozen"
    await "the pause ends" has_state "$1" 'frozen 0'
}

# saved_file NAME FILE: prints a file of the newest version.
saved_file() {
    quietly cairn load "$1" --out "$state/loaded" --force && cat "$state/loaded/$2"
}

# expect_fenced CGROUP: it has no process, and no runtime can create a container in it.
expect_fenced() {
    has_state "$1" 'populated 0' || fail "$1 has processes"
    expect "the limit of cgroups in $1" "$(guest cat "$1/cgroup.max.descendants")" 0
}

describe_guest() {
    tail -n 10 "$state/log/host-$GUEST.log"
    lab start-node $GUEST
    guest sh -c 'journalctl --no-pager --lines 40 --unit kubelet --unit "cairn*"; tail -n 15 /var/log/pods/*/*/*.log' | cut -c -400
}
