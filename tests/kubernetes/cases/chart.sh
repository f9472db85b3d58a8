# The chart's life cycle and its switches.

case_reinstall() {
    local cluster uid
    use_chart
    cluster=$(cluster_id)
    start_app stopped 1 'every: never'
    start_app running 2 'every: never'
    write_note stopped saved
    write_note running unsaved
    uid=$(uid_of running-0)
    stop_app stopped
    helm_uninstall
    await "the pod is fenced" not runs 2 "$uid" sh
    helm_install
    await_chart
    expect "the cluster" "$(cluster_id)" "$cluster"
    app stopped stopped
    expect_note stopped saved
    expect_note running unsaved
}

# All hosts come back without their disks, and later with them.
case_no_second_founding() {
    local cluster host
    use_chart
    cluster=$(cluster_id)
    helm_uninstall
    for host in "${HOSTS[@]}"; do lab exec "$host" mv $HOST_DIR/node $HOST_DIR/unmounted; done
    helm_install
    for host in "${HOSTS[@]}"; do
        namespace=$SYSTEM await_event "Pod/$(eventually driver_on "$host")" JoinBlocked .
    done
    helm_uninstall
    for host in "${HOSTS[@]}"; do
        [ ! -e "$state/host-$host$HOST_DIR/node/node.toml" ] || fail "host-$host is a member of a second cluster"
        lab exec "$host" sh -c "cd $HOST_DIR && rm -rf node && mv unmounted node"
    done
    helm_install
    await_chart
    expect "the cluster" "$(cluster_id)" "$cluster"
}

case_failover_switched_off() {
    local uid
    use_chart
    discard_installation
    helm_upgrade --set failover.evict=false,failover.fence=false
    start_app app 2 'every: 1s, lease: 5s'
    uid=$(uid_of app-0)
    lab cut-node 2
    await "Kubernetes misses the host" matches unreachable taints
    runs 2 "$uid" sh || fail "the pod was fenced"
    expect "the pod" "$(uid_of app-0)" "$uid"
    [[ $(taints) != *$DRIVER* ]] || fail "the host was tainted"
}

# The lab has no Prometheus operator, so the objects are only rendered.
case_monitoring_objects() {
    local plain monitored text
    plain=$(helm template cairn "$CHART" --set image=$IMAGE)
    monitored=$(helm template cairn "$CHART" --set image=$IMAGE \
        --set monitoring.podMonitor=true,monitoring.rules=true,monitoring.dashboard=true)
    for text in 'kind: PodMonitor' 'kind: PrometheusRule' 'alert: Cairn' panels; do
        [[ $plain != *$text* && $monitored == *$text* ]] || fail "'$text' does not follow the values of monitoring"
    done
}

case_wrong_upgrade_stops_at_one_host() {
    use_chart
    quietly helm upgrade cairn "$CHART" --namespace $SYSTEM --reuse-values --set hostDir=/var/lib/other
    await "the change is refused" matches "hostDir=$HOST_DIR" kubectl events --namespace $SYSTEM
    expect "upgraded hosts" "$(namespace=$SYSTEM field daemonset/cairn .status.updatedNumberScheduled)" 1
    quietly helm rollback cairn --namespace $SYSTEM
    await_chart
}

# The other cases use a stand-in with BusyBox. This one installs the image and the chart that users build.
case_image_of_the_dockerfile() {
    local IMAGE=lab.invalid/cairn:debian uid
    new_cluster
    quietly "$here/images/from-dockerfile" "$programs" "$state/image.tar" $IMAGE
    lab load-image "$state/image.tar"
    quietly helm install cairn "$state"/cairn-*.tgz --namespace $SYSTEM --create-namespace
    await_chart
    quietly in_driver 1 dpkg --status cairn
    new_namespace app
    start_app cuts 2 'every: 1s'
    start_app sync 2 'sync: "true"'
    write_note cuts saved
    await_save cuts
    quietly in_app sync 'echo synced > /data/note && sync /data/note'
    uid=$(uid_of sync-0)
    lab kill-node 2
    await "the pod is replaced" is_replaced sync-0 "$uid"
    expect_note sync synced
    expect_note cuts saved
}

# As on MicroK8s, the kubelet has another root directory, and the usual one is a link to it.
case_kubelet_in_another_directory() {
    local HOSTS=(1) real=/var/snap/kubelet kubelet=/lab/tools/conda/bin/kubelet
    new_cluster "mkdir -p $real /var/lib /run/real; ln -sfn $real /var/lib/kubelet
        touch /run/real/kubelet; mount --bind --make-private $kubelet /run/real/kubelet
        printf '#!/bin/sh\nexec /run/real/kubelet --root-dir $real \"\$@\"\n' > /run/kubelet; chmod +x /run/kubelet
        mount --bind /run/kubelet $kubelet"
    helm_install
    new_namespace app
    claim app cairn
    app app app
    await_claim_event app FailedMount "kubeletDir=$real"
    expect "the pod" "$(field pod/app-0 .status.phase)" Pending
    helm_upgrade --set kubeletDir=$real
    write_note app kept
    stop_app app
    app app app
    expect_note app kept
}
