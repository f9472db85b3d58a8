# Installs or finds the programs that the tests run. Source it in the root of the checkout, after tests/need.sh.

# The programs of the gate.
need_test_programs() {
    # Power cuts, failing disks, other file systems, networks, and clocks that jump.
    need mkfs.ext4 e2fsprogs
    need xfs_io xfsprogs
    need mkfs.btrfs btrfs-progs
    need tc iproute2
    need strace strace
    need faketime faketime
    need pgrep procps
    # The agent's mount, for ordinary users.
    need fusermount3 fuse3
    # Other people's database and tar.
    [ -d /usr/lib/postgresql ] || need initdb postgresql
    need busybox busybox
    python3 -c 'import ensurepip' 2> /dev/null || need python3-venv python3-venv
}

# An emulator of Azure Blob Storage.
want_azurite() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/cairn/azurite
    want npm nodejs
    command -v npm > /dev/null || return 0
    [ -x "$prefix/node_modules/.bin/azurite-blob" ] ||
        npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$prefix" azurite@3
    export PATH=$PATH:$prefix/node_modules/.bin
}

# Three S3 servers that providers run.
need_providers() {
    need curl curl
    need /usr/bin/python3 python3
    want minio minio-server
    want garage garage
    CAIRN_TEST_CEPH=$(unpack ceph ceph-base ceph-common ceph-mon ceph-osd radosgw)
    export CAIRN_TEST_CEPH
}

need_all_programs() {
    need_test_programs
    need systemd-analyze systemd
    # Pacemaker's agent.
    need xmllint libxml2-utils
    need ocf-tester resource-agents
    # Other people's programs under the failover agent, and in benchmarks.
    need redis-server redis-server
    need etcd etcd-server
    need etcdctl etcd-client
    need prometheus prometheus
    need rsync rsync
    need git git
    want gitea gitea
    # A second S3 server.
    want weed seaweedfs
    want_azurite
    need_providers
    # A load balancer, a browser for the status page, and the alert rules.
    need haproxy haproxy
    need chromium chromium
    need promtool prometheus
    # The kustomization, and the Kubernetes lab, which installs its other programs itself.
    want kubectl kubernetes-client
    need openssl openssl
}

# Clusters of released programs are upgraded if these are here; without them the tests say that they are skipped.
if [ -z "${CAIRN_RELEASED:-}" ] && [ -d ../shared/released ]; then
    CAIRN_RELEASED=$(cd ../shared/released && pwd)
    export CAIRN_RELEASED
fi
