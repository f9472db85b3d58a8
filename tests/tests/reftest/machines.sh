#!/usr/bin/env bash
# Installs the package on two Debian machines under systemd, and runs a test binary on the first.
#
#   machines.sh DIRECTORY-OF-PROGRAMS DIRECTORY-FOR-STATES TEST-BINARY [ARGUMENT…]
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/need.sh
. tests/debian.sh

debian_create h1 systemd fuse3 python3
debian_packages "$debian/h1/srv" --programs "$1"
debian_run h1 sh -c 'dpkg --install /srv/*.deb' > /dev/null
debian_copy h1 h2
install "$3" "$debian/h1/srv/test"
debian_connect h1 h2
debian_boot h2
debian_options=(--bind "$2:/var/lib/cairn-run")
debian_boot h1

debian_run h1 sh -c '[ -c /dev/fuse ] || mknod -m 0666 /dev/fuse c 10 229'
debian_run h1 cairn-setup init --name h1 --advertise 10.78.0.1 > /dev/null
token=$(debian_run h1 cairn node invite | grep -o 'cairn-join:.*')
debian_run h2 cairn-setup join --name h2 --token "$token" > /dev/null

mapfile -t settings < <(env | grep ^CAIRN_TEST_)
debian_run h1 env "${settings[@]}" CAIRN_TEST_INSTALLED=1 CAIRN_TEST_BINARIES=/usr/bin /srv/test "${@:4}"
