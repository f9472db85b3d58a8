# The manifests in deploy/kubernetes and their two examples, in a cluster without a default storage class.

MANIFESTS=$root/deploy/kubernetes

# Runs the commands of the manual, with the image that the files already name.
install_manifests() {
    local host commands
    for host in "${HOSTS[@]}"; do mkdir -p "$state/host-$host/var/lib/cairn"; done
    commands=$(sed -n '/^```sh/,/^```$/{/^```/!p}' "$MANIFESTS/README.md")
    IMAGE=$(sed -n 's/^ *image: //p' "$MANIFESTS/found.yaml") quietly env -C "$MANIFESTS" bash -euo pipefail -c "$commands"
}

use_manifests() {
    namespace=apps
    use_installation manifests
    await "all executors vote" prints 3 executor_voters
    quietly k delete deployments --all --cascade=foreground
}

in_executor() { kubectl exec --namespace cairn "$1" -c cairnd -- cairn -o json "${@:2}"; }
executor_voters() { in_executor executor-0 node ls --state up | jq '[.nodes[] | select(.voter)] | length'; }
executor_on() { namespace=cairn pod_on "$1" app.kubernetes.io/component=executor; }
example_count() { k exec "$1" -c app -- cat /state/data/count; }

# example_field EXECUTOR EXAMPLE KEY
example_field() { in_executor "$1" ls "apps/$2" | jq -er ".segments[0].$3"; }

await_example_save() {
    local head
    head=$(eventually example_field "$1" "$2" head)
    await "$2 is saved" exceeds $((head + 1)) example_field "$1" "$2" head
}

case_manifests_install() {
    use_manifests
    expect "pending pods" "$(kubectl get pods --namespace cairn --field-selector status.phase=Pending -o name)" ''
}

case_manifests_drain() {
    local count
    use_manifests
    schedule_only_on 1
    apply < "$MANIFESTS/workload.yaml"
    count=$(eventually exceeds 3 example_count deployment/counter)
    schedule_anywhere
    drain 1 --pod-selector 'app.kubernetes.io/name!=cairn'
    [ "$(eventually example_count deployment/counter)" -ge "$count" ] || fail "the counter went back from $count"
    drain 1
}

# The lab's DNS server caches answers for 30 s, and the agent stops its command 20 s after the last renewal.
case_manifests_new_address() {
    local owner epoch address endpoint resolved began
    use_manifests
    apply < "$MANIFESTS/agent.yaml"
    await_example_save executor-0 agent
    owner=$(example_field executor-0 agent owner)
    epoch=$(example_field executor-0 agent epoch)
    namespace=cairn
    endpoint=$(in_executor "$owner" node show "$owner" | jq -r '.nodes[0].endpoint')
    for _ in 1 2; do
        await "$owner can be stopped" in_executor "$owner" node check "$owner" --maintenance
        address=$(field "pod/$owner" .status.podIP)
        resolved=$(lab exec 1 getent ahostsv4 "${endpoint%:*}.cluster.local" | awk 'NR == 1 { print $1 }')
        began=$(now)
        quietly k delete pod "$owner"
        await "$owner is ready" is_ready "$owner"
        figure "a replaced executor is ready" "$(since "$began")"
        [ "$(field "pod/$owner" .status.podIP)" != "$address" ] || fail "the pod has kept its address"
        lab exec 1 timeout 60 bash -c ": < /dev/tcp/$resolved/7420" || fail "the cached address no longer leads to $owner"
        await_example_save "$owner" agent
        expect "the application's epoch" "$(example_field "$owner" agent epoch)" "$epoch"
    done
}

case_manifests_host_down() {
    local executor pod count
    use_manifests
    executor=$(executor_on 1)
    schedule_only_on 1
    lab kill-node 3
    apply < "$MANIFESTS/workload.yaml"
    apply < "$MANIFESTS/agent.yaml"
    await_example_save "$executor" counter
    await_example_save "$executor" agent

    # Only the last save has this file.
    pod=$(pod_on 1 app.kubernetes.io/name=counter)
    count=$(k exec "$pod" -c app -- sh -c 'tee /state/data/last < /state/data/count')
    quietly k rollout restart deployment/counter
    await "the old pod is gone" is_gone "pod/$pod"
    await "the new pod has the last write" prints "$count" k exec deployment/counter -c app -- cat /state/data/last
}

case_manifests_storage_nodes() {
    local host
    use_manifests
    discard_installation
    for host in "${HOSTS[@]}"; do mkdir -p "$state/host-$host/var/lib/storage"; done
    sed 's/cairn-/storage-/; s|lib/cairn|lib/storage|; s/100Gi/200Gi/' "$MANIFESTS/volumes.yaml" | apply
    quietly kubectl annotate storageclass storage-local storageclass.kubernetes.io/is-default-class=true
    namespace=cairn
    apply < "$MANIFESTS/storage.yaml"
    # The third one has no Service of its own.
    quietly k scale statefulset storage --replicas 3
    await "all six nodes take a copy" in_executor executor-0 save everywhere /etc/passwd --replicas 5
}
