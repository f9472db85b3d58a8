# The chart's hosts as members of Cairn's cluster.

# The namespace has the Secret. A host without data starts first.
case_namespace_deleted() {
    local cluster
    use_chart
    cluster=$(cluster_id)
    helm_uninstall
    quietly kubectl delete namespace $SYSTEM
    rm -r "$state/host-1${HOST_DIR:?}"
    helm_install --set 'nodeSelector.kubernetes\.io/hostname=host-1'
    namespace=$SYSTEM await_event "Pod/$(eventually driver_on 1)" JoinBlocked 'a cluster exists'
    helm_uninstall
    helm_install
    await_chart
    expect "the cluster of host-1" "$(cluster_id)" "$cluster"
}

case_removed_host_joins_again() {
    use_chart
    quietly cairn node drain host-3 --yes
    quietly cairn node remove host-3 --yes
    namespace=$SYSTEM await_event "Pod/$(driver_on 3)" MemberRemoved .
    await "the label is gone" not matches host-3 kubectl get nodes --selector $DRIVER/member -o name
    quietly kubectl delete pod --namespace $SYSTEM "$(driver_on 3)"
    await_chart
    namespace=$SYSTEM await_event "Pod/$(driver_on 3)" DataSetAside removed-
}

# The manual's runbook, after two of three hosts have lost their disks.
case_recovery_from_one_host() {
    local host
    use_chart
    discard_installation
    start_app app 2 'every: 1s'
    write_note app saved
    await_save app
    for host in 2 3; do lab kill-node $host; done
    for host in 2 3; do
        rm -r "$state/host-$host${HOST_DIR:?}"
        lab start-node $host
    done
    quietly kubectl annotate node host-1 $DRIVER/offline=
    quietly kubectl delete pod --namespace $SYSTEM "$(driver_on 1)"
    await "host-1 is recovered" kubectl exec --namespace $SYSTEM "$(eventually driver_on 1)" -c member -- \
        sh -c 'cairnd recover $(cat /tmp/flags) --yes'
    quietly kubectl annotate node host-1 $DRIVER/offline-
    await "the metadata is restored" in_driver 1 sh -c "cairn meta restore $HOST_DIR/node/former/*/metadata --yes"
    await_chart
    quietly cairn cluster recovery --end --yes
    expect_note app saved
}
