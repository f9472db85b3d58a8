#!/usr/bin/env bash
# Measures what cuts cost PostgreSQL: pgbench with and without `cairn run --every 1s`, in turn, beside three nodes.
#
#   tests/capture-bench.sh [DIRECTORY-OF-PROGRAMS]      # default: BIN, or a release build
#
# Variables: RUNS (3) runs of each kind, of DURATION (20) seconds, at SCALE (10), with CLIENTS (2) connections,
# and a save EVERY (1s). NODES_DIR puts the nodes' data into a directory on another file system.
#
# Prints one line of JSON: the median and the longest pause, the transactions per second of each run and the ratio of
# their means, the versions and failed saves while pgbench ran, and the agent's peak memory beside its bound of 64 MiB
# plus 0.5 % of the state. Root runs everything as the user postgres.
set -euo pipefail
runs=${RUNS:-3} duration=${DURATION:-20} scale=${SCALE:-10} clients=${CLIENTS:-2} every=${EVERY:-1s}
programs=${1:-${BIN:-}}
programs=${programs:+$(realpath "$programs")}
cd "$(dirname "$0")/.."
. tests/need.sh
. tests/bench.sh
need_postgres
programs=${programs:-$(build_programs)}

dir=$(mktemp -d)
nodes_dir=$(mktemp -d -p "${NODES_DIR:-$dir}")
server='' nodes=''
# The agent needs the nodes until it has exited.
trap 'stop "$server"; stop "$nodes"; rm -rf "$nodes_dir" "$dir"' EXIT
stop() { [ -z "$1" ] || { kill -INT "$1" 2> /dev/null; wait "$1"; } || true; }

# The build directory may be closed to the user postgres.
cp "$programs/cairn" "$programs/cairnd" "$dir/"
cd "$dir"
# A background job of a script ignores SIGINT unless its default is restored.
as=(env --default-signal=INT)
if [ "$EUID" = 0 ]; then
    chown -R postgres: . "$nodes_dir"
    as+=(setpriv --reuid postgres --regid postgres --clear-groups)
fi
export CAIRN_RUNTIME_DIR=$dir/run PGHOST=$dir PGPORT=5432 PGUSER=postgres PGDATABASE=postgres
postgres=(postgres -D "$dir/data" -k "$dir" -h '')

"${as[@]}" ./cairnd dev --nodes 3 --storage-nodes 0 --dir "$nodes_dir" --base-port 0 > dev 2>&1 & nodes=$!
await "$nodes" dev grep -qs ^ready dev
CAIRN_ENDPOINTS=$(jq -r '[.nodes[].endpoint] | join(",")' "$nodes_dir/cluster.json")
export CAIRN_ENDPOINTS

start() {
    "${as[@]}" "$@" > log 2>&1 & server=$!
    await "$server" log pg_isready -q
}
finish() { stop "$server"; server=; }
throughput() {
    pgbench --client "$clients" --time "$duration" > bench 2>&1 || { cat bench >&2; exit 1; }
    awk '$1 == "tps" { print $3 }' bench
}

"${as[@]}" initdb --no-sync -A trust -U postgres -D data > /dev/null
start "${postgres[@]}"
pgbench --initialize --quiet --scale "$scale" 2> bench
finish
mv data first

# Each run starts from the same files, and each agent has a new name.
reset() { rm -rf data .data.cairn; cp -a first data; sync --file-system .; }
for run in $(seq "$runs"); do
    reset
    start "${postgres[@]}"
    throughput >> without
    finish

    reset
    start ./cairn -o json run "bench/$run" --state "$dir/data/" --every "$every" --lease 30s --stop-signal INT \
        -- "${postgres[@]}"
    before=$(wc -l < log)
    throughput >> with
    tail -n "+$((before + 1))" log | { grep '^{' || true; } >> events
    awk '$1 == "VmHWM:" { print $2 * 1024 }' "/proc/$server/status" >> peaks
    du --summarize --bytes data | cut -f 1 >> sizes
    finish
    "${as[@]}" ./cairn rm --yes "bench/$run" > removed 2>&1
done

jq -sc --slurpfile with with --slurpfile without without --slurpfile peaks peaks --slurpfile sizes sizes '
    def mib: . / 1048576 * 10 | round / 10;
    def median: sort | if . == [] then null else (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2 end;
    map(select(.event == "saved")) as $saves
    | [$saves[].message | capture("after a pause of (?<ms>[0-9]+) ms$").ms | tonumber] as $pauses
    | {pause_median_ms: ($pauses | median), pause_longest_ms: ($pauses | max),
       tps_with: ($with | map(round)), tps_without: ($without | map(round)),
       throughput_ratio: (($with | add) / ($without | add) * 1000 | round / 1000),
       versions: ($saves | length),
       failed: (map(select(.event == "save_failed" or (.message | contains("no cut")))) | length),
       state_mib: ($sizes | min | mib), agent_peak_mib: ($peaks | max | mib),
       agent_bound_mib: (64 * 1048576 + ($sizes | min) * 0.005 | mib)}' events
