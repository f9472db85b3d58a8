#!/usr/bin/env bash
# Benchmarks global storage against rclone, alternating between the two, on the same S3 server (this repository's s3d)
# and disk.
#
#   tests/global-bench.sh [ROUNDS] [SIZE]        # default: 5 rounds of 1G
#
# Prints one line of JSON per round, then the medians: the upload time in seconds (a save with --ack global minus a
# save with --ack local), the download time (a load with --from global), the same times for rclone, the ratios, and
# the node's peak memory. It then measures the median time of 1 MiB saves that do not use global storage, alternating
# between an idle node and one that uploads a version of SIZE in the background, limited by global.rate. Installs
# rclone on Debian if it is missing.
set -euo pipefail
rounds=${1:-5} size=${2:-1G}
root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root"
. tests/need.sh
need cc gcc
need rclone rclone
need jq jq
cargo build --release -q -p cairn-client -p cairn-node --bins
cargo build --release -q -p cairn-s3d
target=$(cargo metadata --format-version 1 --no-deps | jq -r .target_directory)/release
dir=$(mktemp -d)
trap 'kill $server $dev 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p "$dir/s3/bench"
# Ignore this machine's settings for other object stores.
unset AWS_CA_BUNDLE
export RCLONE_CONFIG=/dev/null
export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secretsecret
"$target/s3d" --dir "$dir/s3" --port 0 --key key --secret secretsecret --faults "$dir/faults" > "$dir/s3.out" & server=$!
until grep -q listening "$dir/s3.out"; do sleep 0.05; done
address=$(awk '/listening/ { print $2 }' "$dir/s3.out")
port=$((20000 + $$ % 20000))
"$target/cairnd" dev --nodes 1 --storage-nodes 0 --dir "$dir/n" --base-port "$port" --set global.archive=never \
    --set "global.url=s3://bench/tier?endpoint=http://$address&region=us-east-1&allow_http=true" > "$dir/dev.out" 2> "$dir/dev.err" & dev=$!
until grep -q ^ready "$dir/dev.out"; do sleep 0.1; done
export CAIRN_ENDPOINTS=127.0.0.1:$port
until "$target/cairn" global status | grep -q '^n1  *yes'; do sleep 0.2; done
pid=$(awk '$1 == "n1" { print $4 }' "$dir/dev.out")
remote=":s3,provider=Other,env_auth=true,region=us-east-1,endpoint='http://$address':bench"
seconds() { local start=$EPOCHREALTIME; "$@" > /dev/null || return; echo "$start $EPOCHREALTIME" | awk '{ printf "%.3f", $2 - $1 }'; }
for round in $(seq "$rounds"); do
    head -c "$size" /dev/urandom > "$dir/file"
    sync
    alone=$(seconds "$target/cairn" save "alone/$round" "$dir/file" --replicas 0 --ack local --timeout 10m)
    both=$(seconds "$target/cairn" save "big/$round" "$dir/file" --replicas 0 --ack global --timeout 10m)
    up=$(seconds rclone copyto "$dir/file" "$remote/rclone-$round")
    sync
    from=$(seconds "$target/cairn" load "big/$round" --from global --timeout 10m)
    down=$(seconds sh -c "rclone copyto \"$remote/rclone-$round\" '$dir/back' && sync '$dir/back'")
    cmp "$dir/file" "$dir/back"
    bytes=$(stat -c %s "$dir/file")
    jq -nc "{round: $round, bytes: $bytes, upload_s: ($both - $alone), rclone_upload_s: $up, upload_ratio: ($up / ($both - $alone)),
        download_s: $from, rclone_download_s: $down, download_ratio: ($down / $from)}" | tee -a "$dir/rounds"
    "$target/cairn" rm "alone/$round" --yes > /dev/null
    rm -rf "$dir/back" "$dir/s3/bench/rclone-$round"
done
peak=$(awk '/VmHWM/ { print $2 }' "/proc/$pid/status")
jq -sc --argjson peak "$peak" 'def median: sort | .[length / 2 | floor];
    {rounds: length, upload_s: (map(.upload_s) | median), rclone_upload_s: (map(.rclone_upload_s) | median),
     upload_ratio: (map(.upload_ratio) | median), download_s: (map(.download_s) | median),
     rclone_download_s: (map(.rclone_download_s) | median), download_ratio: (map(.download_ratio) | median),
     node_peak_kib: $peak}' "$dir/rounds"

# Prints the median time of 40 saves, in milliseconds.
quick() {
    for _ in $(seq 40); do
        head -c 1M /dev/urandom > "$dir/quick"
        seconds "$target/cairn" save quick/state "$dir/quick" --replicas 0 --archive never
        echo
    done | sort -n | awk '{ all[NR] = $1 } END { print all[int(NR / 2)] * 1000 }'
}
waiting() { "$target/cairn" -o json global status | jq .waiting; }
for round in $(seq "$rounds"); do
    alone=$(quick)
    "$target/cairn" save "late/$round" "$dir/file" --replicas 0 --ack local --archive background --timeout 10m > /dev/null
    sync
    beside=$(quick)
    # The background upload must have lasted for the whole measurement.
    [ "$(waiting)" -gt 0 ] || { echo "the background upload finished too soon: use a larger SIZE" >&2; exit 1; }
    until [ "$(waiting)" = 0 ]; do sleep 0.5; done
    "$target/cairn" rm "late/$round" --yes > /dev/null
    jq -nc "{round: $round, save_ms: $alone, save_beside_backlog_ms: $beside, slower: ($beside / $alone)}" | tee -a "$dir/beside"
done
jq -sc 'def median: sort | .[length / 2 | floor]; {rounds: length, save_ms: (map(.save_ms) | median),
    save_beside_backlog_ms: (map(.save_beside_backlog_ms) | median), slower: (map(.slower) | median)}' "$dir/beside"
