#!/usr/bin/env bash
# Measures `cairn run --to` against SeaweedFS on loopback, and prints one table. It fails if a restore is wrong, but
# asserts no figure.
#
#   tests/bucket-bench.sh DIRECTORY-OF-PROGRAMS [PART…]      # default: all parts
#
# sqlite    uploads, lag, CPU time, memory and a restore of a database with text rows, beside Litestream, both at 1 s
# slow      the same at 10 s
# idle      the same without writes
# lengths   the same with rows that change their length
# random    the same with incompressible rows
# postgres  uploads and CPU time for PostgreSQL under pgbench, beside restic, both at 10 s
# memory    peak memory of `cairn load --from` for a small and a large file
#
# bucket-bench/settings.py lists the variables that set sizes and durations. TMPDIR needs 20 GiB for `memory`. A part
# that fails does not end the others.
set -euo pipefail

all=(sqlite slow idle lengths random postgres memory)
programs=$(realpath "${1:?pass the directory of cairn and cairnd}")
[ -x "$programs/cairn" ] || { echo "$programs/cairn is missing" >&2; exit 2; }
parts=("${@:2}")
[ $# -gt 1 ] || parts=("${all[@]}")
tests=$(realpath "$(dirname "$0")")
# shellcheck source=tests/need.sh
. "$tests/need.sh"
# shellcheck source=tests/bench.sh
. "$tests/bench.sh"

need python3 python3
for part in "${parts[@]}"; do
    case $part in
        sqlite | slow | idle | lengths | random) want weed seaweedfs; want litestream litestream ;;
        postgres) want weed seaweedfs; need restic restic; need_postgres ;;
        memory) ;;
        *) echo "unknown part: $part; choose from ${all[*]}" >&2; exit 2 ;;
    esac
done
PATH=$programs:$PATH exec python3 -B "$tests/bucket-bench/main.py" "${parts[@]}"
