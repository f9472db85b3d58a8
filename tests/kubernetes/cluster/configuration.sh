# Keys and configuration files, written once for each cluster.

# add_user FILE USER GROUP: a bearer token, and a kubeconfig that uses it.
add_user() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,$2,$2,$3" >> "$conf/tokens.csv"
    cat > "$conf/$1.kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: lab, cluster: {server: "https://$CONTROL:6443", certificate-authority: ca.crt}}]
users: [{name: lab, user: {token: "$token"}}]
contexts: [{name: lab, context: {cluster: lab, user: lab}}]
current-context: lab
END
    chmod 600 "$conf/$1.kubeconfig"
}

configure() {
    local n key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650)
    rm -rf "$conf"
    mkdir -p "$conf" "$state/log"
    chmod 700 "$state"
    openssl req -x509 "${key[@]}" -subj /CN=kube-lab -keyout "$conf/ca.key" -out "$conf/ca.crt" 2> /dev/null
    # The API server shows this certificate to its clients and to the kubelets. Its key also signs service accounts' tokens.
    openssl req -x509 "${key[@]}" -subj /O=system:masters/CN=apiserver -CA "$conf/ca.crt" -CAkey "$conf/ca.key" \
        -addext basicConstraints=CA:FALSE \
        -addext "subjectAltName=IP:$CONTROL,IP:${SERVICES%.*}.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local" \
        -keyout "$conf/api.key" -out "$conf/api.crt" 2> /dev/null
    add_user admin admin system:masters
    add_user controller system:kube-controller-manager lab
    add_user scheduler system:kube-scheduler lab
    add_user proxy system:kube-proxy lab
    for n in $(seq "$1"); do add_user "host-$n" "system:node:host-$n" system:nodes; done

    # The DNS server caches as long as kubeadm's does, and refuses names outside the cluster.
    cat > "$conf/Corefile" <<END
cluster.local in-addr.arpa {
    bind $CONTROL
    errors
    kubernetes {
        kubeconfig $conf/admin.kubeconfig lab
        pods insecure
        ttl 30
    }
    cache 30
}
END
    cat > "$conf/containerd.toml" <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$PAUSE"
# Lowering a process's OOM score needs a capability that a sandbox may lack.
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/lab/tools/debian/usr/lib/cni"
conf_dir = "/etc/cni/net.d"
END
    cat > "$conf/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: /lab/conf/ca.crt}}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
clusterDNS: [$CONTROL]
clusterDomain: cluster.local
failSwapOn: false
makeIPTablesUtilChains: false
volumePluginDir: /var/lib/kubelet/volume-plugins
oomScoreAdj: 0
# The disk is shared with the host, and a collected image could not be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%}
END
    mkdir -p "$state/pause"
    cp "$tools/debian/usr/bin/catatonit" "$state/pause/pause"
    pack_image "$state/pause" "$conf/pause.tar" '{"Cmd": ["/pause", "-P"]}' "$PAUSE"
    rm -r "$state/pause"
    echo "$1" > "$conf/nodes"
}
