#!/usr/bin/env bash
# Measures how the work of the leader and of the other nodes grows with the cluster, and checks a failover at each size.
#
#   tests/nodes-bench.sh DIRECTORY-OF-PROGRAMS [NODES…]     # by default 10, 30 and 100
#
# Each cluster has one application with a standby for every ten nodes. Each change of the metadata goes to every node,
# so their leases are long enough for one machine to carry that. Messages are the TCP segments with data that a node sends.
# The nodes' directories are in TMPDIR, by default /dev/shm, because real nodes do not share a disk.
: "${DURATION:=30}"       # seconds of each measurement
: "${SCRAPE_EVERY:=5}"    # seconds between two scrapes of a node, unless the scrapes are too slow
set -euo pipefail
shopt -s inherit_errexit
export LC_ALL=C TIMEOUT=300
unset CAIRN_KEY
PATH=$(realpath "${1:?usage: $0 DIRECTORY-OF-PROGRAMS [NODES…]}"):$PATH
shift
[ $# != 0 ] || set -- 10 30 100
cd "$(dirname "$0")/.."
. tests/need.sh
. tests/bench.sh
need ss iproute2
need curl curl

node() { jq -r ".nodes[$1].$2" nodes/cluster.json; }
has() { cairn -o json "${@:2}" | jq -e "$1" > /dev/null; }
leader() { cairn -o json cluster status | jq -r .leader; }
row() { printf '%-6s %9s %11s %11s %11s %11s %9s\n' "$@"; }

clean_up() {
    set +e
    kill -KILL "${agents[@]}"
    kill "$dev"
    wait
    rm -rf "$dir"
} 2> /dev/null

# start_agent APPLICATION NODE
start_agent() {
    cairn --endpoint "$(node "$2" endpoint)" run "app/$1" --state "state-$2" --standby --lease 15s \
        -- sh -c 'while :; do echo "$0" >> "$CAIRN_STATE"; sleep 10; done' "$2" &>> agents.log &
    agents+=($!)
}

# Prints the process, the addresses and the sent messages of each connection.
connections() { ss -HOtinp | sed -n 's/^\S* *\S* *\S* *\(\S*\) *\(\S*\) .*pid=\([0-9]*\).* data_segs_out:\([0-9]*\).*/\3 \1-\2 \4/p'; }
messages_of() {
    awk -v pids=" $* " 'NR == FNR { old[$2] = $3; next } index(pids, " " $1 " ") { n += $3 - old[$2] } END { print n }' before after
}
memory_of() { for pid; do cat "/proc/$pid/status"; done | awk -v n=$# '/^RssAnon/ { k += $2 } END { print int(k / n / 1024) }'; }

idle() { : > urls; sleep "$DURATION"; }
scraped() {
    for _ in $(seq $((DURATION / SCRAPE_EVERY))); do node '' http; done | sed 's|.*|url=http://&/metrics|' > urls
    curl --fail --fail-early --silent --show-error --noproxy '*' --rate "$((60 * size / SCRAPE_EVERY))/m" --config urls > /dev/null
}

# `measure LOAD` prints the rates during a function.
measure() {
    local name leader others begun first rest seconds
    name=$(leader)
    leader=$(jq --arg name "$name" '.nodes[] | select(.name == $name).pid' nodes/cluster.json)
    mapfile -t others < <(node '' pid | grep -vx "$leader")
    connections > before
    begun=$EPOCHREALTIME first=$(cpu "$leader") rest=$(cpu "${others[@]}")
    "$1"
    seconds="($EPOCHREALTIME - $begun)" first="$(cpu "$leader") - $first" rest="$(cpu "${others[@]}") - $rest"
    connections > after
    [ "$(leader)" = "$name" ] || { echo "the leader has changed during the measurement" >&2; exit 1; }
    rate() { jq -n "($1) / $seconds / ${2:-1} | round"; }
    row "$size" "$(rate "$(wc -l < urls)")" "$(rate "1000 * ($first)")" "$(rate "$(messages_of "$leader")")" \
        "$(rate "1000 * ($rest)" ${#others[@]})" "$(rate "$(messages_of "${others[@]}")" ${#others[@]})" "$(memory_of "${others[@]}")"
}

run_cluster() (
    size=$1 agents=()
    apps=$(((size + 9) / 10))
    dir=$(mktemp -d -p "${TMPDIR:-/dev/shm}")
    cd "$dir"
    cairnd dev --nodes $((size - 1)) --storage-nodes 1 --dir nodes --base-port 0 &> dev.log &
    dev=$!
    trap clean_up EXIT
    await "$dev" dev.log grep -qs ^ready dev.log
    CAIRN_ENDPOINTS=$(node 1 endpoint)
    export CAIRN_ENDPOINTS

    for ((app = 0; app < apps; app++)); do start_agent "$app" $((2 * app)); done
    await "$dev" agents.log has "[.apps[] | select(.head > 0)] | length == $apps" apps
    for ((app = 0; app < apps; app++)); do start_agent "$app" $((2 * app + 1)); done
    await "$dev" agents.log has 'all(.apps[]; .state == "running" and .standbys != [])' apps
    # The nodes connect to each other meanwhile.
    sleep $((10 + size / 2))
    measure idle
    measure scraped
    cairn cluster health > health.log 2>&1 || { cat health.log >&2; exit 1; }

    disown "${agents[0]}"
    kill -KILL "$(node 0 pid)" "${agents[0]}"
    unset 'agents[0]'
    await "$dev" agents.log grep -qsx 1 state-1
    grep -qx 0 state-1 || { echo "the standby has started without the state" >&2; exit 1; }
)

row '' '' leader: '' 'each other:' '' ''
row nodes scrapes/s 'CPU, ms/s' messages/s 'CPU, ms/s' messages/s MiB
for size; do run_cluster "$size"; done
