#!/usr/bin/env bash
# Measures what `--sync` and `--capture mount` cost, and prints one table. Cairn and its peer take turns in short rounds.
#
#   tests/sync-bench.sh DIRECTORY-OF-PROGRAMS [PART…]      # default: all parts
#
# write  a synced write of 4 KiB under --sync, beside a put of 4 KiB into three members of etcd
# delay  the same write with DELAY_MS in each direction between the nodes, beside the same relay without a delay
# sync   pgbench under --sync, beside PostgreSQL with two synchronous standbys
# loss   the takeover of a writer with an open commit log, beside that of a writer under --capture mount
# mount  pgbench under --capture mount, beside PostgreSQL without an agent
# large  lag and CPU time per version for scattered writes to a large file, beside a small one
#
# ROUND is the length of a round in seconds, SCALE and CLIENTS are pgbench's, and FLAGS has further flags for the agents. TMPDIR
# needs 35 GiB on ext4. LOGS names a directory that receives the logs. A part that fails does not end the others.
set -euo pipefail
: "${ROUNDS:=3}" "${ROUND:=6}" "${SCALE:=8}" "${CLIENTS:=8}" "${LARGE_MIB:=5120}" "${SMALL_MIB:=512}" "${FLAGS:=}"
: "${DELAY_MS:=1}"

all=(write delay sync loss mount large)
. "$(dirname "$0")/patch-bench/parts.sh"
need fusermount3 fuse3
read -ra flags <<< "--lease 30s $FLAGS"
relay=$PWD/tests/patch-bench/relay.py

part_write() {
    need etcd etcd-server
    start_cluster
    start_synced_writer
    for _ in $(seq "$ROUNDS"); do
        with_cpu agent synced_round >> own
        # This makes four measurements, of which only the last is used.
        bench small --size 4KiB --clients 1 --replicas 0 --seconds $(((ROUND + 2) / 3)) |
            jq '{ms: .etcd_one_client_p50_ms}' >> peer
    done
    compare 'A synced write of 4 KiB, one writer' ms 'an etcd put' '≤ 0.8 × (0.4 ×)'
    cpu_row write
    stop_and_check agent app state
}

part_delay() {
    local ports
    start_cluster
    stop dev
    mapfile -t ports < <(sed -nE 's/^(rpc|data) = ".*:([0-9]+)"$/\2/p' nodes/*/cairnd.toml)
    start relay "${python[0]}" "$relay" "$DELAY_MS" "${ports[@]}"
    wait_for relay grep -qs ^ready relay.log
    for name in n1 n2 n3; do
        start "$name" "$programs/cairnd" start --config "nodes/$name/cairnd.toml" --set node.advertise=127.0.0.2
    done
    wait_for n1 succeeds cairn cluster health
    start_synced_writer
    for _ in $(seq "$ROUNDS"); do
        kill -USR1 "${pids[relay]}"
        synced_round >> own
        kill -USR2 "${pids[relay]}"
        synced_round >> peer
    done
    compare "A synced write, with $DELAY_MS ms in each direction" ms 'no delay' 'one round trip more'
    stop_and_check agent app state
}

start_synced_writer() {
    create_state state 16
    start_agent agent n1 app state/ --sync "${flags[@]}" -- "${python[@]}" write_synced state/data "$ROUND" result
    wait_for agent has_lines 1 '^idle' agent.log
}
synced_round() { play_round agent; cat result; }

part_sync() {
    start_databases --sync
    for port in 5434 5435; do
        "${as[@]}" pg_basebackup --port 5433 --checkpoint fast --write-recovery-conf -D "standby-$port"
        start "server-$port" "${as[@]}" "${postgres[@]}" -D "standby-$port" -p "$port"
    done
    succeeds ask_peer "alter system set synchronous_standby_names = 'first 2 (*)'"
    succeeds ask_peer 'select pg_reload_conf()'
    has_standbys() { [ "$(ask_peer "select count(*) from pg_stat_replication where sync_state = 'sync'")" = 2 ]; }
    wait_for server has_standbys
    compare_databases '`--sync`' 'two synchronous standbys' "≥ 0.$((CLIENTS > 1 ? 9 : 8)) × (1.3 ×)"
}

part_loss() {
    for _ in $(seq "$ROUNDS"); do
        lose_writer --sync >> own
        lose_writer --capture mount >> peer
    done
    compare 'A takeover under `--sync`, lease 5 s' ms '`--capture mount`' '≤ 1,000 ms more'
}

# `lose_writer FLAG…` kills the machine of a busy writer, and prints the length of the takeover as the standby reports it.
lose_writer() {
    start_cluster
    create_state state-n1 16
    for name in n1 n2; do
        start_agent "agent-$name" "$name" app "state-$name/" --standby --lease 5s "$@" \
            -- "${python[@]}" write_synced "state-$name/data" $((2 * ROUND)) result
        wait_for "agent-$name" has_lines 1 '^idle\|"applied"' "agent-$name.log"
    done
    kill -USR2 "${pids[agent-n1]}"
    sleep "$ROUND"
    kill_machine n1
    takeover() { cairn apps | jq -ec '.apps[0].takeover // empty | {ms: .length_ms}' | grep .; }
    wait_for agent-n2 succeeds takeover
    takeover
    stop agent-n2
    stop dev
    succeeds fusermount3 -uz state-n1 || true
    rm -r nodes dev.log agent-n?.log state-n? .state-n*
}

part_mount() {
    start_databases --capture mount
    compare_databases '`--capture mount --every 1s`' 'no agent' '≥ 0.8 × (0.9 ×)'
}

# Starts two servers with the same data: one on port 5432 under an agent with these flags, and its peer on port 5433.
start_databases() {
    become_postgres
    "${as[@]}" initdb --no-sync -A trust -U postgres -D state > /dev/null
    start server "${as[@]}" "${postgres[@]}" -D state
    wait_for server pg_isready -q
    pgbench --initialize --quiet --scale "$SCALE" 2> pgbench-init.log
    stop server INT
    cp -a state plain
    start server "${as[@]}" "${postgres[@]}" -D plain -p 5433
    start_cluster
    start_agent agent n1 db state/ "$@" "${flags[@]}" --stop-signal INT --grace 5m -- "${postgres[@]}" -D state
    wait_for agent pg_isready -q
    wait_for agent has_versions 2 db
    wait_for server pg_isready -q -p 5433
}

ask_peer() { psql --no-psqlrc --tuples-only --no-align --port 5433 --command "$1"; }

# `compare_databases MODE PEER TARGET`
compare_databases() {
    sync --file-system .
    # The first change of each page logs the whole page.
    for port in 5432 5433; do pgbench_round "$port" > /dev/null; done
    for _ in $(seq "$ROUNDS"); do
        with_cpu agent pgbench_round 5432 >> own
        pgbench_round 5433 >> peer
    done
    compare "pgbench, $CLIENTS clients, $1" tps "$2" "$3"
    cpu_row transaction
    stop_and_check agent db state
}

pgbench_round() {
    pgbench --no-vacuum --client "$CLIENTS" --time "$ROUND" --port "$1" | tee -a pgbench.log |
        awk '/actually processed/ { count = $NF } /^tps/ { printf "{\"count\": %d, \"tps\": %f}\n", count, $3 }'
    # The last save belongs to this round.
    sleep 1.5
}

part_large() {
    start_cluster
    start_scattering own "$LARGE_MIB"
    start_scattering peer "$SMALL_MIB"
    compare_scattering 'new state'
    # A node hashes a whole block at its first change, and afterwards only the changed units.
    for side in own peer; do
        "${python[@]}" change_each_block "state-$side/data"
        scattered_round "$side" > /dev/null
    done
    compare_scattering 'each block changed before'
    stop_and_check peer peer state-peer
}

compare_scattering() {
    rm -f own peer
    sync --file-system .
    for _ in $(seq "$ROUNDS"); do
        for side in own peer; do with_cpu "$side" scattered_round "$side" >> "$side"; done
    done
    both | phase=$1 row 'map(map(.lags[]) | "\(median | r) s, at most \(max | r) s") |
        "\(env.LARGE_MIB | mib | size), 100 scattered writes a second, \(env.phase): median lag", .[0],
        "\(env.SMALL_MIB | mib | size): \(.[1])", "≤ 1.5 s"'
    both | row "$costs"'map(costs) | "… CPU per version",
        "\(.[0] | text): \(.[1].sum as $peer | .[0].sum | over($peer)) ×", (.[1] | text), "≤ 1.5 ×"'
}

# `start_scattering NAME MIB` starts an agent and plays a first round, in which the agent reads the whole state.
start_scattering() {
    create_state "state-$1" "$2"
    start_agent "$1" n1 "$1" "state-$1/" --capture mount "${flags[@]}" --before-save "date '+begun %s.%N' >> $1-times.log" \
        -- "${python[@]}" write_scattered "state-$1/data" "$ROUND" "$1-times.log"
    wait_for "$1" has_lines 1 '^idle' "$1.log"
    scattered_round "$1" > /dev/null
}

scattered_round() {
    local begun=$EPOCHREALTIME
    play_round "$1"
    # The save after the last write has ended when the one after it begins.
    wait_for "$1" has_lines $(($(grep -c ^begun "$1-times.log") + 2)) ^begun "$1-times.log"
    "${python[@]}" scattered_lags "$begun" "$1.log" "$1-times.log"
}

create_state() { mkdir "$1" && head -c "$2M" /dev/urandom > "$1/data"; }
has_lines() { [ -e "$3" ] && (($(grep -c "$2" "$3" || true) >= $1)); }
has_versions() { cairn show "$2" | succeeds jq -e ".head >= $1"; }

# Lets the command of an agent write for one round.
play_round() {
    local played
    played=$(grep -c '^idle' "$1.log")
    kill -USR2 "${pids[$1]}"
    sleep "$ROUND"
    wait_for "$1" has_lines $((played + 1)) '^idle' "$1.log"
}

# `stop_and_check AGENT NAME STATE` fails unless the last version equals the state.
stop_and_check() {
    stop "$1"
    cairn load "$2" --out loaded > /dev/null
    diff --recursive --brief "$3" loaded
}

# `with_cpu AGENT COMMAND…` adds the CPU time of the agent and of the nodes to the JSON object that the command prints.
# The agent's guard counts, and its hooks do not.
with_cpu() {
    local before
    times_of() { echo "[$(REAPED=0 cpu "${pids[$1]}" "$(pgrep --oldest -P "${pids[$1]}")"), $(cpu_of_nodes)]"; }
    before=$(times_of "$1")
    "${@:2}" > round
    jq -c --argjson from "$before" --argjson to "$(times_of "$1")" \
        '. + {agent: ($to[0] - $from[0]), nodes: ($to[1] - $from[1])}' round
}

# The files `own` and `peer` have one JSON object for each round.
both() { jq -n --slurpfile own own --slurpfile peer peer '[$own, $peer]'; }

# `compare TITLE KEY PEER TARGET` adds a row with the medians and ranges of KEY, which is also the unit.
compare() {
    both | title=$1 key=$2 peer=$3 target=$4 row 'map(map(.[env.key])) |
        def text: "\(median | r) \(env.key) (\(min | r)–\(max | r))";
        env.title, "\(.[0] | text): \(map(median) | .[0] / .[1] | r) ×", "\(env.peer): \(.[1] | text)", env.target'
}

costs='
    def costs: (map(.count) | add / 1000) as $thousands |
        {agent: (map(.agent) | add / $thousands), nodes: (map(.nodes) | add / $thousands)} | .sum = .agent + .nodes;
    def text: "\(.sum | r) ms (agent \(.agent | r) ms, three nodes \(.nodes | r) ms)";'
cpu_row() { jq -s . own | unit=$1 row "$costs"'"… CPU per \(env.unit)", (costs | text), "", ""'; }

export LARGE_MIB SMALL_MIB
run_parts
