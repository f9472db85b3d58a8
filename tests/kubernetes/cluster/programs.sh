# The programs of Kubernetes, and what the lab needs from the machine.

# Kubernetes 1.35 refuses cgroup v1 by default, and later versions drop containerd 1.x.
CONDA_PACKAGES=(kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm etcd coredns)
DEBIAN_PACKAGES=(containerd runc containernetworking-plugins nftables catatonit busybox)

check_machine() {
    local program controller
    for program in micromamba apt-get ip unshare nsenter flock pgrep openssl jq; do
        command -v "$program" > /dev/null || skip "$program is missing"
    done
    for controller in "${CONTROLLERS[@]}"; do
        grep -q "^[0-9]*:$controller:" /proc/self/cgroup && [ -w "/sys/fs/cgroup/$controller" ] ||
            skip "needs a separate, writable cgroup v1 hierarchy for $controller"
    done
    [ -w /sys/fs/cgroup/unified/cgroup.procs ] || skip "needs cgroup v2 at /sys/fs/cgroup/unified"
    unshare --net --mount --uts --ipc --cgroup --pid --fork sh -c 'ip link add type bridge && ip link add type veth' ||
        skip "cannot create namespaces with a bridge and a veth pair"
    [ "$(stat -f -c %T "$dir")" != overlayfs ] || skip "containerd cannot keep its images in $dir, which is on overlayfs"
}

# Points DIR/tools to the programs. Each list of packages has its own directory, so no running lab loses its programs.
link_programs() {
    local shared
    shared=${XDG_CACHE_HOME:-$HOME/.cache}/cairn/kubernetes-lab-$(checksum "${CONDA_PACKAGES[*]} ${DEBIAN_PACKAGES[*]}")
    mkdir -p "${shared%/*}"
    (
        flock 9
        [ -e "$shared/installed" ] || install_programs "$shared"
    ) 9> "$shared.lock"
    ln -sfn "$shared" "$tools"
}

# Debian's packages are unpacked, not installed, so that they neither start services nor replace the host's runtime.
install_programs() {
    local tools=$1 deb
    say "installing the programs"
    rm -rf "$tools"
    mkdir -p "$tools"/{debian,apt/lists/partial,apt/archives/partial}
    micromamba create -q -y -p "$tools/conda" --override-channels -c conda-forge "${CONDA_PACKAGES[@]}" > /dev/null ||
        fail "cannot install ${CONDA_PACKAGES[*]} from conda-forge"
    local apt=(apt-get -qq -o Debug::NoLocking=1 -o APT::Sandbox::User=root
        -o "Dir::State::lists=$tools/apt/lists" -o "Dir::Cache=$tools/apt")
    "${apt[@]}" update
    # Fetches the named packages, and those of their dependencies that the host lacks.
    "${apt[@]}" install -y --download-only --reinstall --no-install-recommends "${DEBIAN_PACKAGES[@]}" > /dev/null
    for deb in "$tools"/apt/archives/*.deb; do dpkg -x "$deb" "$tools/debian"; done
    rm -rf "$tools/apt"
    touch "$tools/installed"
}

# The API server is reachable only inside the lab, so its clients run there.
write_clients() {
    local program
    mkdir -p "$dir/bin"
    for program in kubectl helm; do
        cat > "$dir/bin/$program" <<END
#!/usr/bin/env bash
state=$state
$(declare -f start_time running pid_of)
running control || { echo "lab: the cluster is down" >&2; exit 1; }
export KUBECONFIG=$conf/admin.kubeconfig KUBECACHEDIR=$state/cache NO_PROXY='*' no_proxy='*'
exec nsenter --target "\$(pid_of control)" --net $tools/conda/bin/$program "\$@"
END
        chmod +x "$dir/bin/$program"
    done
}

kubectl() { "$dir/bin/kubectl" "$@"; }
