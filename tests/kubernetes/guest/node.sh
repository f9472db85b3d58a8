# A node that is an emulated guest. The controllers of this machine's kernel belong to cgroup v1, so a host with only
# cgroup v2 needs a kernel of its own.
#
# QEMU is the first process of an ordinary machine of the lab, whose bridge joins the guest to the machine's network
# device. Commands reach the guest by SSH from that bridge, so they also work while the machine is unplugged.

is_guest() { [ -e "$state/$1/kernel" ] && [ -e "$state/$1/disk" ]; }

create_guest() {
    local home=$state/host-$1
    [ ! -e "$home/etc" ] || fail "host-$1 is not a guest; reset the cluster first"
    say "building the guest"
    rm -rf "$home"
    write_guest_files "$1" "$home/files"
    "$here/guest/disk" "$home"
    rm -r "$home/files"
}

# write_guest_files N ROOT: the lab's configuration, adapted to systemd.
write_guest_files() {
    local n=$1 name=host-$1 root=$2
    mkdir -p "$root"/{etc/{containerd,cni/net.d},lab/conf,usr/bin}
    cp "$tools/conda/bin/kubelet" "$root/usr/bin/"
    cp "$conf"/{ca.crt,pause.tar,"$name.kubeconfig"} "$root/lab/conf/"
    echo "$name" > "$root/etc/hostname"
    echo "127.0.0.1 localhost $name" > "$root/etc/hosts"
    echo "nameserver $CONTROL" > "$root/etc/resolv.conf"

    sed 's|/lab/tools/debian||' "$conf/containerd.toml" - > "$root/etc/containerd/config.toml" <<END
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {SystemdCgroup = true}
END
    sed 's/^cgroupDriver: .*/cgroupDriver: systemd/' "$conf/kubelet.yaml" - > "$root/lab/conf/kubelet.yaml" <<END
shutdownGracePeriod: 180s
shutdownGracePeriodCriticalPods: 90s
END
    cat > "$root/lab/kubelet" <<END
exec kubelet --config /lab/conf/kubelet.yaml --kubeconfig /lab/conf/$name.kubeconfig --node-ip ${CONTROL%.*}.$((10 + n))
END
    # One rule for the API's Service replaces kube-proxy.
    cat > "$root/lab/network" <<END
$(declare -p CONTROL SERVICES PODS LAB; declare -f node_network)
node_network $n '$(other_nodes "$n")'
nft 'table ip lab {
    chain api { type nat hook output priority -100; ip daddr ${SERVICES%.*}.1 tcp dport 443 dnat to $CONTROL:6443; }
}'
END
}

# The first process of a guest's machine. It exits when the guest powers off.
guest_main() {
    local n=$1 home=$state/host-$1
    await 60 "the network device" ip link show eth0
    ip link add guest up type bridge
    ip address add "${CONTROL%.*}.$((100 + n))/24" dev guest
    ip tuntap add tap0 mode tap
    ip link set tap0 master guest up
    ip link set eth0 master guest up
    # The kernel has NVMe built in, so it needs no initramfs.
    exec qemu-system-x86_64 -accel tcg -smp 1 -m 2G -nodefaults -display none -no-reboot -serial stdio \
        -kernel "$home/kernel" -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off cgroup_no_v1=all' \
        -drive "id=disk,if=none,format=raw,cache=unsafe,file=$home/disk" -device nvme,drive=disk,serial=lab \
        -netdev tap,id=lab,ifname=tap0,script=no,downscript=no -device "virtio-net-pci,netdev=lab,romfile=,mac=02:00:00:00:01:$((10 + n))"
}

# on_guest N COMMAND...
on_guest() {
    local n=$1
    shift
    nsenter --target "$(pid_of "host-$n")" --net ssh -F none -i "$state/host-$n/key" -o IdentitiesOnly=yes -o IdentityAgent=none \
        -o BatchMode=yes -o StrictHostKeyChecking=accept-new -o "UserKnownHostsFile=$state/host-$n/known_hosts" -o LogLevel=ERROR \
        -o ConnectTimeout=60 -o ServerAliveInterval=20 "root@${CONTROL%.*}.$((10 + n))" "PATH=$SYSTEM_PATH exec ${*@Q}"
}
