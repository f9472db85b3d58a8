# A node: containerd, the kubelet and kube-proxy, in a root directory of their own.

# Gives a node its own root directory, with the host's /usr and the lab's programs read-only.
node_root() {
    local name=$1 root=$state/$1 link controller setting
    mkdir -p "$root"/{usr,etc/cni/net.d,dev,proc,sys,run,tmp,root,var/log,lab/{tools,conf,log},.old}
    chmod 1777 "$root/tmp"
    for link in bin sbin lib lib64; do ln -sfn "usr/$link" "$root/$link"; done
    ln -sfn ../run "$root/var/run"
    cp -a /etc/alternatives "$root/etc/"
    cp /etc/os-release "$root/etc/"
    echo root:x:0:0::/root:/bin/sh > "$root/etc/passwd"
    echo root:x:0: > "$root/etc/group"
    echo "127.0.0.1 localhost $name" > "$root/etc/hosts"
    echo "nameserver $CONTROL" > "$root/etc/resolv.conf"
    md5sum <<< "$name" | cut -d' ' -f1 > "$root/etc/machine-id"
    echo /lab/tools/debian/{usr/,}lib/"$(uname -m)"-linux-gnu | tr ' ' '\n' > "$root/etc/ld.so.conf"

    mount --bind "$root" "$root"
    mount --bind -o ro /usr "$root/usr"
    mount --bind -o ro "$tools" "$root/lab/tools"
    mount --bind -o ro "$conf" "$root/lab/conf"
    mount --bind "$state/log" "$root/lab/log"
    mount --rbind /dev "$root/dev"
    mount -t proc proc "$root/proc"
    mount -t sysfs -o ro sysfs "$root/sys"
    mount -t tmpfs -o mode=755 tmpfs "$root/run"
    mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
    # In the node's cgroup namespace, these show only its own part of each hierarchy.
    for controller in $(hierarchies_of "$name"); do
        mkdir "$root/sys/fs/cgroup/$controller"
        case $controller in
            unified) mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup/unified" ;;
            *) mount -t cgroup -o "$controller" cgroup "$root/sys/fs/cgroup/$controller" ;;
        esac
    done
    # The kubelet would write these settings, which are the whole machine's. It gets files that already have its values.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        install -D /dev/stdin "$root/run/sysctl/${setting%=*}" <<< "${setting#*=}"
        mount --bind "$root/run/sysctl/${setting%=*}" "$root/proc/sys/${setting%=*}"
    done
    cd "$root"
    pivot_root . .old
    umount --lazy /.old
    # Volume plugins need this. The mounts are already private, so nothing propagates to the host.
    mount --make-rshared /
    ldconfig -X
}

# node_network N OTHERS: runs on host-N, and configures its network and that of its pods.
node_network() {
    local n=$1 others=$2 address=${CONTROL%.*}.$((10 + $1)) other
    ip link set lo up
    ip address add "$address/24" dev eth0
    ip link set eth0 up
    ip route add "$SERVICES" dev eth0
    for other in $others; do ip route add "${PODS%.*.*}.$other.0/24" via "${CONTROL%.*}.$((10 + other))"; done
    echo 1 > /proc/sys/net/ipv4/ip_forward
    cat > /etc/cni/net.d/lab.conflist <<END
{"cniVersion": "1.0.0", "name": "lab", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "dataDir": "/var/lib/cni/networks", "subnet": "${PODS%.*.*}.$n.0/24", "routes": [{"dst": "$LAB"}]}}]}
END
}

other_nodes() { node_numbers | grep -vx "$1" || true; }

# The first process of a node.
node_main() {
    local n=$1 name=host-$1 address=${CONTROL%.*}.$((10 + $1)) others
    others=$(other_nodes "$n")
    hostname "$name"
    node_root "$name"
    await 60 "the network device" ip link show eth0
    node_network "$n" "$others"

    export PATH=$NODE_PATH HOME=/root
    [ ! -e /etc/rc.local ] || sh -e /etc/rc.local

    daemon "/lab/log/$name-containerd.log" containerd --config /lab/conf/containerd.toml
    until ctr --namespace k8s.io images import /lab/conf/pause.tar; do sleep 1; done
    daemon "/lab/log/$name-kubelet.log" kubelet --config /lab/conf/kubelet.yaml --kubeconfig "/lab/conf/$name.kubeconfig" \
        --node-ip "$address"
    # The zeros leave the machine's connection tracking as it is.
    daemon "/lab/log/$name-proxy.log" kube-proxy --kubeconfig /lab/conf/proxy.kubeconfig --proxy-mode nftables \
        --cluster-cidr "$PODS" --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    touch /run/booted
    exec catatonit -P
}

start_node() {
    local name=host-$1 main=_node
    running "$name" && return
    if is_guest "$name"; then main=_guest; fi
    boot "$name" $main "$dir" "$1"
    on_control ip link delete "$name" 2> /dev/null || true
    # The hardware address survives a restart, as a machine's does.
    on_control ip link add "$name" type veth peer name eth0 address "02:00:00:00:00:$((10 + $1))" netns "$(pid_of "$name")"
    on_control ip link set "$name" master lab up
}

has_booted() {
    if is_guest "host-$1"; then
        on_guest "$1" test -e /run/booted < /dev/null
    else
        test -e "/proc/$(pid_of "host-$1")/root/run/booted"
    fi
}

await_node() { await 600 "host-$1 to start" has_booted "$1"; }
