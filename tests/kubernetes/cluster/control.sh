# The control plane, which also has the bridge and the DNS server.

# The first process of the control plane.
control_main() {
    local n log=$state/log
    PATH=$tools/conda/bin:$PATH
    ip link set lo up
    ip link add lab address 02:00:00:00:00:01 type bridge
    ip address add "$CONTROL/24" dev lab
    ip link set lab up
    for n in $(node_numbers); do ip route add "${PODS%.*.*}.$n.0/24" via "${CONTROL%.*}.$((10 + n))"; done

    daemon "$log/etcd.log" etcd --data-dir "$state/etcd" --unsafe-no-fsync --log-level warn \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
    daemon "$log/apiserver.log" kube-apiserver --etcd-servers http://127.0.0.1:2379 \
        --advertise-address "$CONTROL" --service-cluster-ip-range "$SERVICES" --allow-privileged \
        --tls-cert-file "$conf/api.crt" --tls-private-key-file "$conf/api.key" --token-auth-file "$conf/tokens.csv" \
        --client-ca-file "$conf/ca.crt" --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction \
        --kubelet-client-certificate "$conf/api.crt" --kubelet-client-key "$conf/api.key" \
        --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$conf/api.crt" --service-account-signing-key-file "$conf/api.key"
    await 600 "the API server" api_ready
    daemon "$log/controller-manager.log" kube-controller-manager --kubeconfig "$conf/controller.kubeconfig" \
        --leader-elect=false --secure-port 0 --use-service-account-credentials --root-ca-file "$conf/ca.crt" \
        --service-account-private-key-file "$conf/api.key" --flex-volume-plugin-dir "$state/flex"
    daemon "$log/scheduler.log" kube-scheduler --kubeconfig "$conf/scheduler.kubeconfig" --leader-elect=false --secure-port 0
    daemon "$log/coredns.log" coredns -conf "$conf/Corefile"
    exec "$tools/debian/usr/bin/catatonit" -P
}

api_ready() {
    "$tools/conda/bin/kubectl" --kubeconfig "$conf/admin.kubeconfig" --cache-dir "$state/cache" get --raw /readyz
}
