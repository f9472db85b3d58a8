#!/usr/bin/env bash
# Measures how fast a cluster with many names and agents reports on them, and how much a scrape slows its saves.
#
#   tests/apps-bench.sh DIRECTORY-OF-PROGRAMS
#
# Starts a closed cluster of three nodes in TMPDIR, which needs 2 GiB. The default is /dev/shm, where the names are
# saved fastest and the processors limit the saves. Needs curl 7.84 and jq. These variables set the scale:
: "${NAMES:=100000}"    # names without an agent, each with one version and one copy
: "${AGENTS:=100}"      # half of them run a command, and the others stand by
: "${PAIRS:=80}"        # pairs of slices of about a second, with and without scrapes; at least 2
: "${SCRAPES:=10}"      # scrapes in one slice
set -euo pipefail
shopt -s inherit_errexit
export LC_ALL=C
unset CAIRN_KEY
programs=$(realpath "${1:?usage: $0 DIRECTORY-OF-PROGRAMS}")
dir=$(mktemp -d -p "${TMPDIR:-/dev/shm}")
cd "$dir"
others=()

clean_up() {
    set +e
    kill -KILL "${others[@]}"
    kill "$dev"
    wait
    rm -rf "$dir"
} 2> /dev/null
cairn() { "$programs/cairn" -o json "$@"; }
node() { jq -r ".nodes[$1].$2" nodes/cluster.json; }
get() { curl --fail --silent --show-error --noproxy '*' "$@"; }
row() { printf '%-52s %s\n' "$@"; }
# Prints the median and the range of the numbers on standard input.
spread() { sort -g | awk '{ x[NR] = $1 } END { printf "%.3f (%.3f to %.3f)", (x[int((NR + 1) / 2)] + x[int(NR / 2) + 1]) / 2, x[1], x[NR] }'; }

await() {
    local deadline=$((SECONDS + 60))
    until "$@" > /dev/null; do
        ((SECONDS < deadline)) || { echo "not within 60 s: $*" >&2; tail dev.log agents.log >&2; exit 1; }
        sleep 0.3
    done
}
has() { cairn "${@:2}" | jq -e "$1"; }

start_agents() {
    for ((nth = 0; nth < AGENTS / 2; nth++)); do
        "$programs/cairn" --endpoint "$(node $(((nth + $1) % 3)) endpoint)" run "app/$nth" --state "state-$nth-$1" --standby --lease 30s \
            -- sh -c 'while :; do date > "$CAIRN_STATE.new"; mv "$CAIRN_STATE.new" "$CAIRN_STATE"; sleep 10; done' &>> agents.log &
        others+=($!)
    done
}

time_of() {
    for _ in $(seq 11); do
        begun=$EPOCHREALTIME
        "${@:2}" > /dev/null
        jq -n "$EPOCHREALTIME - $begun"
    done > seconds
    row "$1, s" "$(spread < seconds)"
}
# A browser sends the last two requests concurrently. The health check returns 503 while a node is down.
load_page() { get "$url/" "$url/page.json" && get --no-fail "$url/health/cluster"; }
time_reports() {
    time_of "cairn apps$1" cairn apps
    time_of "the page$1" load_page
    time_of "a search without a match$1" get "$url/page.json?search=nothing"
    time_of "/metrics$1" get "$url/metrics"
}

count_saves() { cairn ls busy/ | awk '/"head":/ { sum += $2 } END { print sum + 0 }'; }
# Requests a route SCRAPES times, and prints the saves and the seconds since the previous slice.
slice() {
    local saves_before=$saves begun=$counted
    get --rate "$SCRAPES/s" "$url/$1?[1-$SCRAPES]" > /dev/null
    saves=$(count_saves) counted=$EPOCHREALTIME
    echo "$((saves - saves_before)) $((${counted/./} - ${begun/./}))e-6"
}
rates() { awk '{ print $1 / $2 }' "$1.slices"; }
# Prints the share of the saves that one scrape a second costs, with its 95 % confidence interval. Each pair gives the
# saves that were lost per scrape. The factor approximates Student's t.
slowdown() {
    paste livez.slices metrics.slices | awk -v scrapes="$SCRAPES" '
        { lost = ($1 / $2 * $4 - $3) / scrapes; sum += lost; squares += lost ^ 2; saves += $1; seconds += $2 }
        END {
            mean = sum / NR; percent = 100 * seconds / saves; df = NR - 1
            margin = (1.96 + 2.4 / df + 8.4 / df ^ 3) * sqrt((squares - NR * mean ^ 2) / df / NR)
            printf "%.2f (%.2f to %.2f)", mean * percent, (mean - margin) * percent, (mean + margin) * percent
        }'
}
node_ticks() { for pid in $(node '' pid); do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }

"$programs/cairnd" dev --nodes 3 --storage-nodes 0 --dir nodes --base-port 0 &> dev.log &
dev=$!
trap clean_up EXIT
await grep -qs ^ready dev.log
CAIRN_ENDPOINTS=$(node '' endpoint | paste -sd,)
export CAIRN_ENDPOINTS
url=http://$(node 1 http)

cairn bench fill idle/ --segments "$NAMES" --replicas 0 > /dev/null
start_agents 0
start_agents 1
await has "[.apps[] | select(.state == \"running\" and .standbys != [])] | length == $((AGENTS / 2))" apps
row "names; agents; seconds to set up" "$(cairn cluster status | jq .segments); ${#others[@]}; $SECONDS"
time_reports ""

ticks=$(node_ticks)
get "$url/metrics?[1-200]" > /dev/null
row "CPU of all nodes for a scrape, ms" "$(jq -n "($(node_ticks) - $ticks) * 1000 / $(getconf CLK_TCK) / 200")"

# The rate of saves drifts by far more than a scrape costs, so short slices alternate within one load. The other route,
# /livez, has about the same cost for curl. The order is random, so that no periodic work of the nodes favours a route.
"$programs/cairn" bench fill busy/ --segments 96 --versions 1000000000 > /dev/null &
load=$!
others+=("$load")
await has '[.segments[] | select(.head > 2)] | length == 96' ls busy/
saves=$(count_saves) counted=$EPOCHREALTIME
for ((pair = 0; pair < PAIRS; pair++)); do
    if ((RANDOM % 2)); then routes="livez metrics"; else routes="metrics livez"; fi
    for route in $routes; do slice "$route" >> "$route.slices"; done
done
# This fails if the load has ended early.
kill -KILL "$load"
wait "$load" 2> /dev/null || unset 'others[-1]'
row "saves per second" "$(rates livez | spread)"
row "... with $SCRAPES scrapes in each slice" "$(rates metrics | spread)"
row "slowdown by a scrape a second, % (95 % interval)" "$(slowdown)"

kill -KILL "$(node 2 pid)"
await has '.nodes[2].state == "down"' node ls
time_reports " with a node down"
row "seconds in all" "$SECONDS"
