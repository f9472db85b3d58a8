# The lab's hosts and pods. Hosts are given by number, and `$namespace` is that of the case's applications.

HOSTS=(1 2 3)

lab() { "$here/lab" "$1" "$dir" "${@:2}"; }
k() { kubectl --namespace "$namespace" "$@"; }
apply() { quietly k apply -f -; }

# field OBJECT JSONPATH
field() { k get "$1" -o "jsonpath={$2}"; }
host_of() { field "pod/$1" .spec.nodeName | grep -o '[0-9]$'; }
pod_on() { k get pods -l "$2" --field-selector "spec.nodeName=host-$1" -o 'jsonpath={.items[0].metadata.name}'; }
next_host() { echo $(($1 % ${#HOSTS[@]} + 1)); }
is_ready() { prints True field "pod/$1" '.status.conditions[?(@.type=="Ready")].status'; }
is_gone() { prints '' k get "$1" --ignore-not-found -o name; }

# Prints a text that changes when the pod is replaced or one of its containers restarts.
containers_of() { field "pod/$1" '.status.containerStatuses[*].containerID}{.status.containerStatuses[*].state'; }

schedule_anywhere() { quietly kubectl uncordon "${HOSTS[@]/#/host-}"; }
schedule_only_on() {
    [ ${#HOSTS[@]} = 1 ] || quietly kubectl cordon --selector "kubernetes.io/hostname!=host-$1"
    quietly kubectl uncordon "host-$1"
}

drain() {
    local output
    output=$(kubectl drain "host-$1" --ignore-daemonsets --delete-emptydir-data --timeout "${WAIT_SECONDS}s" "${@:2}" 2>&1) ||
        fail "$output"
}

# block HOST RULE: drops the packets to and from a host, or its pods, that match an nftables rule.
block() {
    lab exec "$1" nft "table inet test {
        chain incoming { type filter hook prerouting priority 0; iif eth0 $2 drop; }
        chain outgoing { type filter hook postrouting priority 0; oif eth0 $2 drop; }
    }"
}
unblock() { lab exec "$1" nft 'add table inet test; delete table inet test'; }

# Ends the faults of the previous case.
restore_hosts() {
    local host
    for host in "${HOSTS[@]}"; do
        lab start-node "$host"
        lab heal-node "$host"
        unblock "$host"
        await "the kubelet of host-$host replies" kubectl get --raw "/api/v1/nodes/host-$host/proxy/healthz"
    done
    schedule_anywhere
}

# use_installation NAME: runs `install_NAME` in an empty cluster, unless the lab has these programs installed that way.
use_installation() {
    local wanted
    wanted="$1 $(stat -L -c '%s %Y' "$programs"/{cairn,cairnd})"
    if [ "$(cat "$state/installation" 2> /dev/null)" = "$wanted" ]; then
        restore_hosts
        return
    fi
    if [ -e "$state/installation" ] || ! quietly prints '' kubectl get daemonsets --all-namespaces -o name; then
        lab reset
        lab up
    fi
    discard_installation
    lab cairn-image "$programs"
    "install_$1"
    echo "$wanted" > "$state/installation"
}

# Makes the next case start with an empty cluster.
discard_installation() { : > "$state/installation"; }

describe_cluster() {
    local log
    kubectl get nodes -o custom-columns='NODE:.metadata.name,TAINTS:.spec.taints[*].key'
    kubectl get pods,persistentvolumeclaims --all-namespaces -o wide
    kubectl events --all-namespaces | tail -n 25
    find "$state"/host-*/var/log/pods -name '*.log' -size +0 | sort | while read -r log; do
        echo "== ${log#"$state"/}"
        grep -v 'Z  INFO ' "$log" | tail -n 15 | cut -c 12-23,40-400
    done
}
