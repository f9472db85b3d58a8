#!/usr/bin/env bash
# Measures the saves of `cairn run --every 1s` for a large file, of which the application changes 1 MiB at intervals.
#
#   tests/agent-bench.sh [PAUSE] [SECONDS] [SIZE]      # default: a change every 10 s, for 60 s, of 1G
#
# Prints one line of JSON: the versions and failed saves after the first version, the mean time from a change until
# its version is committed, and per version the CPU time of the agent and of all three nodes, and the bytes sent.
# BIN names a directory with release builds; without it they are built.
set -euo pipefail
pause=${1:-10} seconds=${2:-60} size=${3:-1G}
cd "$(dirname "$0")/.."
. tests/need.sh
. tests/bench.sh
need curl curl
BIN=${BIN:-$(build_programs)}
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -rf "$dir"' EXIT
"$BIN/cairnd" dev --storage-nodes 0 --dir "$dir/n" --base-port 0 > "$dir/dev" 2>&1 &
until grep -qs ^ready "$dir/dev"; do sleep 0.1; done
nodes() { jq -r "$1" "$dir/n/cluster.json"; }
head -c "$size" /dev/urandom > "$dir/state"

application='while sleep "$1"; do
    dd if=/dev/urandom of="$CAIRN_STATE" bs=1M count=1 seek=$((RANDOM % 64)) conv=notrunc status=none
    echo "$EPOCHREALTIME"
done'
"$BIN/cairn" -o json --endpoint "$(nodes '.nodes[0].endpoint')" run bench --state "$dir/state" --every 1s --lease 30s \
    -- bash -c "$application" application "$pause" > "$dir/changes" 2> "$dir/events" & agent=$!
until grep -qs '"started"' "$dir/events"; do sleep 0.1; done

sent() { curl -s --noproxy '*' "$(nodes '.nodes[0].http')/metrics" | awk '/direction="sent"/ { print $2 }'; }
totals() { echo "[$(cpu "$agent"), $(cpu $(nodes '.nodes[].pid')), $(sent)]"; }
before=$(totals)
sleep "$seconds"
jq -sc --argjson before "$before" --argjson after "$(totals)" --slurpfile changes "$dir/changes" '
    def seconds: (.[:19] + "Z" | fromdate) + (.[19:23] | "0" + . | tonumber);
    [.[] | select(.event == "saved" and .version > 1) | .at | seconds] as $saves
    | def each($i): if $saves == [] then null else ($after[$i] - $before[$i]) / ($saves | length) end;
    [$changes[] as $at | $saves | map(select(. > $at) - $at) | min | values] as $delays
    | {changes: ($changes | length), versions: ($saves | length), failed: map(select(.event == "save_failed")) | length,
       delay_seconds: (if $delays == [] then null else ($delays | add / length) end),
       agent_cpu_seconds: each(0), node_cpu_seconds: each(1), bytes_sent: each(2)}' "$dir/events"
kill "$agent"
wait "$agent" || true
