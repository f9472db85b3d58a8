#!/usr/bin/env bash
# Runs a short soak of every kind (`tests/soak.sh`) or a single soak (`tests/soak.sh kill --kills 1000`). Works on a
# clean Debian.
set -euo pipefail
cd "$(dirname "$0")/.."

. tests/need.sh
need cc gcc
# Without root, some kinds report that they were skipped.
if [ "$(id -u)" = 0 ]; then
    need mount mount
    need losetup util-linux
    need mkfs.ext4 e2fsprogs
    need mkfs.xfs xfsprogs
    need strace strace
    need ip iproute2
fi

soak() { cargo run --quiet --release --locked -p cairn-tests --bin soak -- "$@"; }

if [ $# -gt 0 ]; then
    soak "$@"
    exit
fi
failed=()
for what in "kill --kills 100" "power --rounds 20" "full" "eio" "slow" "stall" "partition" "failover" "crash --hits 2"; do
    printf '\n== soak %s\n' "$what"
    code=0
    # shellcheck disable=SC2086
    soak $what || code=$?
    case $code in
        0 | 77) ;;
        *) failed+=("$what") ;;
    esac
done
[ ${#failed[@]} = 0 ] || { printf 'failed: %s\n' "${failed[@]}"; exit 1; }
