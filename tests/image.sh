#!/usr/bin/env bash
# Builds deploy/container/Dockerfile, and runs the agent in that image under Debian's Docker, as the image's default user.
# Needs root and /dev/fuse.
#
#   tests/image.sh DIRECTORY-OF-PROGRAMS
set -euo pipefail
programs=$(realpath "${1:?name the directory of cairn and cairnd}")
cd "$(dirname "$0")/.."
[[ $EUID = 0 && -c /dev/fuse ]] || { echo "SKIPPED: the image needs root and /dev/fuse" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh

export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
debian_options=(--capability=CAP_NET_ADMIN --system-call-filter='@keyring bpf fanotify_init fanotify_mark')
# shellcheck disable=SC2016
flags=$(grep -oP 'A container has `\K[^`]+' docs/sync.md) || { echo "FAILED: docs/sync.md names no flags"; exit 1; }

# `has_printed CONTAINER LINE`
has_printed() {
    docker logs "$1" && docker logs "$1" |& grep -cx "$2"
}

cluster_starts_as_the_default_user() {
    mknod -m 666 /dev/fuse c 10 229
    docker load --input image.tar
    docker run -d --name cluster -v /data localhost/cairn cairnd dev --storage-nodes 0 --dir /data/cluster
    eventually has_printed cluster ready
    [ "$(docker exec cluster id -u)" = 10001 ]
}

# The agent shares the volume with the nodes, because it needs a spool. It has neither a periodic nor a final save, so only
# the fsync can have saved the row.
synced_write_survives_a_kill() {
    # shellcheck disable=SC2086
    docker run -d --name db --network container:cluster --volumes-from cluster \
        -e CAIRN_KEY=/data/cluster/n1/application.key $1 localhost/cairn \
        cairn run db --state /data/db/ --sync --every never -- \
        sh -ec 'echo 42 > /data/db/row; sync /data/db/row; echo synced; exec sleep 1d'
    eventually has_printed db synced
    docker kill db
    [ "$(docker wait db)" = 137 ]
    docker exec cluster rm -r /data/db
    docker exec cluster cairn load db --out /tmp/loaded
    [ "$(docker exec cluster cat /tmp/loaded/row)" = 42 ]
}

sync_without_the_flags_names_them() {
    local subset
    for subset in '' --device=/dev/fuse --cap-add=SYS_ADMIN; do
        exits 1 timeout -k 1 20 docker run --rm --network container:cluster --volumes-from cluster $subset localhost/cairn \
            cairn run refused --state /data/refused/ --sync -- echo started |& tee output
        grep -F -- "$1" output
        exits 1 grep -x started output
    done
}

# The program counts when it is stopped, so only the final save has the new number.
bucket_continues_in_a_new_container_and_volume() {
    # shellcheck disable=SC2016
    local count program='cd /data/app; touch stops; trap "echo >> stops; exit 0" TERM; echo "stops: $(wc -l < stops)"; sleep 1d & wait'
    install -d -o 10001 bucket
    CAIRN_GLOBAL_KEY=$(docker run --rm localhost/cairn cairn global key)
    export CAIRN_GLOBAL_KEY
    for count in 0 1 2; do
        docker run -d --name app -e CAIRN_GLOBAL_KEY -v "state$count:/data" -v "$PWD/bucket:/bucket" localhost/cairn \
            cairn run app --state /data/app/ --to /bucket -- sh -c "$program"
        eventually has_printed app "stops: $count"
        [ "$(docker exec app cat /proc/1/comm)" = cairn ]
        docker stop app
        docker logs app
        [ "$(docker wait app)" = 0 ]
        docker rm app
        docker volume rm "state$count"
    done
}

# Unlike Docker, containerd adds no files to the image.
mount_works_under_containerd() {
    ctr image import image.tar
    ctr run --rm --cpu-shares 0 --allow-new-privs --device /dev/fuse --cap-add CAP_SYS_ADMIN localhost/cairn:latest app \
        cairn run app --state /data/app/ --capture mount --to /var/tmp --unencrypted -- grep fuse.cairn /proc/mounts
}

debian_create host systemd systemd-sysv dbus docker.io
tests/kubernetes/images/from-dockerfile "$programs" "$debian/host/srv/image.tar" localhost/cairn:latest > /dev/null
debian_boot host
check host cluster_starts_as_the_default_user
check host synced_write_survives_a_kill "$flags"
check host sync_without_the_flags_names_them "$flags"
check host bucket_continues_in_a_new_container_and_volume
check host mount_works_under_containerd
