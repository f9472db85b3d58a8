#!/usr/bin/env bash
# Builds the release, and runs a failover from its files on a small Debian machine that has no checkout. Needs root.
#
#   tests/release.sh DIRECTORY-OF-PROGRAMS
set -euo pipefail
programs=$(realpath "${1:?name the directory of cairn and cairnd}")
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] || { echo "SKIPPED: installing the release needs root" >&2; exit 77; }

. tests/need.sh
want helm kubernetes-helm
command -v helm > /dev/null || exit 77
. tests/debian.sh
need buildah buildah
debian_need_packager
files=$debian/host/srv

release() { deploy/release --programs "$programs" --out "$1"; }
buildah() { command buildah --root "$debian/images" --runroot "$debian/run" --storage-driver vfs "$@"; }

# `fails_over COMMAND…` lets that cairnd save a file, kill its owner, and load the file on another node.
fails_over() {
    "$@" -o json demo /etc/passwd | grep '"identical": *true' > /dev/null
}

# The next four functions run on the machine. /srv holds the release.

checksums_cover_every_file() {
    sha256sum --check --strict SHA256SUMS
    diff <(ls -A --ignore SHA256SUMS) <(awk '{ print $2 }' SHA256SUMS)
    ls ./*.rpm
}

archive_fails_over() {
    tar -xf cairn-*.tar.gz -C /opt
    env /opt/cairn-*/bin/cairn --version
    fails_over runuser -u nobody -- /opt/cairn-*/bin/cairnd
}

wheel_fails_over() {
    python3 -m venv /opt/venv
    /opt/venv/bin/pip install --no-index ./*.whl
    fails_over /opt/venv/bin/cairnd
    # The nodes end with this function's process namespace.
    /opt/venv/bin/cairnd dev --base-port 0 --dir /tmp/cluster > /tmp/log &
    eventually grep ^ready /tmp/log
    /opt/venv/bin/python - <<'END'
import json, os, signal, cairnstore

owner, other, *_ = json.load(open("/tmp/cluster/cluster.json"))["nodes"]
with cairnstore.Client(owner["endpoint"]).create("app/state") as file:
    file.write(b"42")
os.kill(owner["pid"], signal.SIGKILL)
survivor = cairnstore.Client(other["endpoint"])
assert survivor.claim("app/state").epoch == 2
assert survivor.open("app/state").read() == b"42"
END
}

package_fails_over() {
    apt-get install -y --no-install-recommends ./*.deb
    fails_over /usr/bin/cairnd
}

# Helm runs last, when the other files are already made.
failed_build_leaves_nothing() {
    install -D /dev/stdin "$debian/broken/helm" <<< $'#!/bin/sh\nexit 9'
    PATH=$debian/broken:$PATH exits 9 release "$debian/failed/out"
    rmdir "$debian/failed"
}

earlier_release_is_kept() {
    exits 1 release "$files" |& grep 'not an empty directory'
}

image_fails_over() {
    buildah build --quiet --isolation chroot --pull-never --build-arg BASE=localhost/base --tag localhost/cairn "$files"
    fails_over buildah run --isolation chroot "$(buildah from --pull-never localhost/cairn)" cairnd
}

chart_takes_the_image() {
    helm template cairn "$files"/cairn-*.tgz -n cairn-system --set image=localhost/cairn | grep 'image: "localhost/cairn"'
}

debian_create host python3-venv
# The new machine is also the image's base, so that the test needs no registry.
container=$(buildah from scratch)
buildah add --quiet "$container" "$debian/host" / > /dev/null
buildah commit --quiet --rm "$container" localhost/base > /dev/null

release "$files"
check host checksums_cover_every_file
check host archive_fails_over
check host wheel_fails_over
check host package_fails_over
for name in image_fails_over chart_takes_the_image earlier_release_is_kept failed_build_leaves_nothing; do
    echo "== $name"
    "$name" > /dev/null
done
echo "passed after $SECONDS s"
