# Installs or finds the programs that the tests run. Source it in the root of the checkout, after tests/need.sh.

need cc gcc
# Without these, tests of power cuts, failing disks, slow links, peers, clocks that jump and Pacemaker's agent are skipped.
need mkfs.ext4 e2fsprogs
need xfs_io xfsprogs
need tc iproute2
need strace strace
need rsync rsync
need faketime faketime
need xmllint libxml2-utils
need ocf-tester resource-agents
# The agent's mount, for ordinary users.
need fusermount3 fuse3
# Other people's databases under the failover agent.
need redis-server redis-server
[ -d /usr/lib/postgresql ] || need initdb postgresql
need etcd etcd-server
need etcdctl etcd-client
need prometheus prometheus
# Other people's tar, and a second S3 server.
need busybox busybox
want weed seaweedfs
# A load balancer, a browser for the status page, and the alert rules.
need haproxy haproxy
need chromium chromium
need promtool prometheus
# The Kubernetes lab, which installs its other programs itself.
need jq jq
need openssl openssl
need pgrep procps
# The kustomization, and the Python package.
want kubectl kubernetes-client
python3 -c 'import ensurepip' 2> /dev/null || need python3-venv python3-venv

# Clusters of released programs are upgraded if these are here; without them the tests say that they are skipped.
if [ -z "${CAIRN_RELEASED:-}" ] && [ -d ../shared/released ]; then
    CAIRN_RELEASED=$(cd ../shared/released && pwd)
    export CAIRN_RELEASED
fi
