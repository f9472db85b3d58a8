# The installed chart, and its cluster as an operator sees it.

CHART=$root/deploy/helm/cairn
SYSTEM=cairn-system
DRIVER=csi.cairn.internal
HOST_DIR=/var/lib/cairn-kubernetes
IMAGE=lab.invalid/cairn:1
LEASE_SECONDS=15

helm_install() { quietly helm install cairn "$CHART" --namespace $SYSTEM --create-namespace --set image=$IMAGE "$@"; }

helm_upgrade() {
    quietly helm upgrade cairn "$CHART" --namespace $SYSTEM --reset-then-reuse-values "$@"
    await_chart
}

helm_uninstall() {
    quietly helm uninstall cairn --namespace $SYSTEM
    await "Cairn's pods are gone" prints '' kubectl get pods --namespace $SYSTEM -o name
}

install_chart() {
    local began namespace=default
    lab postgres-image
    began=$(now)
    helm_install
    claim first cairn
    await "the claim is bound" prints Bound field pvc/first .status.phase
    figure "from nothing to a bound claim" "$(since "$began")"
}

await_chart() {
    await "all hosts vote" prints ${#HOSTS[@]} voters
    quietly kubectl rollout status daemonset/cairn --namespace $SYSTEM --timeout "${WAIT_SECONDS}s"
    await "no host is tainted" prints '' taints
}

# new_cluster [COMMANDS]: an empty cluster with the images, on `HOSTS`. Host 1 runs the commands when it boots.
new_cluster() {
    lab reset
    install -D /dev/stdin "$state/host-1/etc/rc.local" <<< "${1:-}"
    lab up ${#HOSTS[@]}
    discard_installation
    lab cairn-image "$programs"
    lab postgres-image
    via=1
}

# Leaves the chart installed on three healthy hosts. `$via` is the host whose node `cairn` asks.
need_chart() {
    via=1
    use_installation chart
    await_chart
    live_past
}

# Deletes the applications of earlier cases, and creates a namespace with the strictest Pod Security level.
new_namespace() {
    namespace=$1-$(now | tail -c 7)
    quietly kubectl delete deployments,statefulsets,pods --all-namespaces --selector test --wait=false
    quietly kubectl delete namespaces,storageclasses --selector test --wait=false
    quietly kubectl create namespace "$namespace"
    quietly kubectl label namespace "$namespace" "test=$1" pod-security.kubernetes.io/enforce=restricted
    await "the namespace admits pods" k get serviceaccount default
}

use_chart() {
    need_chart
    new_namespace app
}

cairn() {
    # The variable `accounts` names a file that replaces /etc/passwd.
    local launcher=()
    [ -z "${accounts:-}" ] || launcher=(unshare --mount sh -c 'mount --bind "$0" /etc/passwd && exec "$@"' "$accounts")
    CAIRN_KEY=$state/host-$via$HOST_DIR/node/operator.key \
        lab client "${launcher[@]}" "$programs/cairn" --endpoint "10.76.0.1$via:7420" -o json "$@"
}
voters() { cairn --timeout 3s node ls --state up | jq '[.nodes[] | select(.voter)] | length'; }
cluster_id() { cairn cluster status | jq -er .cluster; }
taints() { kubectl get nodes -o 'jsonpath={.items[*].spec.taints[*].key}'; }

current_image() { namespace=$SYSTEM field daemonset/cairn '.spec.template.spec.containers[0].image'; }
other_image() { current_image | tr 12 21; }

driver_on() { namespace=$SYSTEM pod_on "$1" app.kubernetes.io/name=cairn; }
leader() { cairn node ls | jq -er '.nodes[] | select(.leader).name[-1:]'; }

change_leader() {
    local before
    before=$(eventually leader)
    while prints "$before" eventually leader > /dev/null; do
        quietly kubectl delete pod --namespace $SYSTEM "$(driver_on "$before")"
        await_chart
    done
}

is_driver_ready() { namespace=$SYSTEM is_ready "$(driver_on "$1")"; }
in_driver() { kubectl exec --namespace $SYSTEM "$(driver_on "$1")" -c driver -- "${@:2}"; }

# events KIND/NAME REASON: prints their messages.
events() {
    k get events --field-selector "involvedObject.kind=${1%/*},involvedObject.name=${1#*/},reason=$2" \
        -o 'jsonpath={range .items[*]}{.message}{"\n"}{end}'
}

# await_event KIND/NAME REASON PATTERN
await_event() {
    await "$1 has the event $2 with '$3'" matches "$3" events "$1" "$2"
    figure "$2" "$(events "$1" "$2" | grep -E -- "$3" | tail -n 1)"
}
await_claim_event() { await_event "PersistentVolumeClaim/$1" "${@:2}"; }
