#!/usr/bin/env bash
# Measures whether a save costs what has changed, and prints one table. docs/benchmarks.md describes the method.
#
#   tests/patch-bench.sh DIRECTORY-OF-PROGRAMS [PART…]      # default: all parts
#
# sqlite     lag and CPU time for a database under load, beside Litestream
# ranges     CPU time, written bytes and memory of the nodes for patches of known ranges
# directory  versions and pauses for a large directory
# files      the agent's CPU time and memory for many files, beside the programs in CAIRN_RELEASED/0.3.0
# delta      a save of a file with 1 % changed, beside rsync
# takeover   a takeover with that directory
# agents     many agents that each save every second
# load       loads of a patched version, beside those of a plain one
# full       full saves and loads, beside the programs in CAIRN_RELEASED/0.2.0
# postgres   PostgreSQL through the loss of a node, its repair and a takeover
# successor  PostgreSQL's first version after a takeover, and the return of the former owner; FLAGS are the agents'
#
# The variables below set sizes, and durations in seconds. TMPDIR needs 50 GiB on ext4. LOGS names a directory that
# receives the logs. A part that fails does not end the others.
set -euo pipefail
: "${SQLITE_MIB:=256}" "${FILE_MIB:=1024}" "${POSTGRES_MIB:=2048}"
: "${DIRECTORY_MIB:=5120}" "${FILES:=10000}" "${BUSY_MIB:=64}" "${AGENTS:=100}" "${MANY_FILES:=100000}"
: "${LONG:=600}" "${SHORT:=60}" "${LEASE:=5}" "${RUNS:=5}"
# The rate of pgbench in transactions per second. By default it has no limit.
: "${TPS:=}"
# The number of versions that a successor saves before the former owner returns, and loads onto the same disk.
: "${RETURN_AFTER:=0}"
read -ra agent_flags <<< "${FLAGS:=}"

all=(sqlite ranges directory files delta takeover agents load full postgres successor)
released=$(realpath -m "${CAIRN_RELEASED:-$(dirname "$0")/../../shared/released}")
. "$(dirname "$0")/patch-bench/parts.sh"

need_release() { [ -x "$released/$1/cairn" ] || { echo "$released/$1/cairn is missing: set CAIRN_RELEASED" >&2; exit 1; }; }

# The parts. Each runs in a process and a directory of its own.

part_sqlite() {
    want litestream litestream
    start_cluster
    "${python[@]}" create_database state.db "$SQLITE_MIB"
    cp state.db peer.db
    start_agent agent n1 db state.db --lease 30s -- "${python[@]}" write_database state.db commits.log
    start writer "${python[@]}" write_database peer.db peer-commits.log
    start litestream litestream replicate peer.db "file://$PWD/replica"
    wait_for agent has_cuts 2 agent
    wait_for litestream test -d replica/ltx/0
    start watcher watch_replica
    # Litestream compacts its first whole copy after 30 s.
    sleep "$SHORT"

    cpu_times() { echo "[$(cpu_of_agent agent), $(cpu_of_nodes), $(cpu "${pids[litestream]}")]"; }
    local begun=$EPOCHREALTIME ended
    cpu_times > cpu
    sleep "$LONG"
    cpu_times >> cpu
    ended=$EPOCHREALTIME
    # The last commits must reach both replicas.
    wait_for agent has_cuts $(($(cuts agent) + 3)) agent
    wait_for litestream awk -v ended="$ended" '$1 > ended + 0 { found = 1 } END { exit !found }' replica-times

    "${python[@]}" lags "$begun" "$ended" agent.log commits.log peer-commits.log replica-times | row '
        "SQLite, \(env.SQLITE_MIB) MiB, 100 transactions a second: median lag",
        "\(.cairn.median | r) s, at most \(.cairn.longest | r) s: \(.cairn.median / .litestream.median | r) ×",
        "Litestream \(.litestream.median | r) s, at most \(.litestream.longest | r) s", "≤ 1.5 × (1 ×)"'
    jq -s 'transpose | map(.[1] - .[0]) | {agent: .[0], nodes: .[1], peer: .[2], copy: ((.[0] + .[1]) / 3)}' cpu | row '
        "… CPU per durable copy, in \(env.LONG) s",
        "\(.copy | r) s (agent \(.agent | r) s, three nodes \(.nodes | r) s): \(.copy | over($in.peer)) ×",
        "Litestream \(.peer | r) s", "≤ 1 × (0.5 ×)"'
    pause_row "$begun" "$ended" agent
    stop agent
    cairn load db --out loaded.db > /dev/null
    "${python[@]}" check_database loaded.db commits.log
}

# Litestream gives each file the time at which it has read the log, and deletes the file after five minutes.
watch_replica() {
    while sleep 5; do find replica/ltx/0 -name '*.ltx' -printf '%T@ %C@\n' >> replica-times || true; done
}

part_ranges() {
    bench patch --size "${FILE_MIB}MiB" > small
    bench patch --size "${FILE_MIB}MiB" --ranges 256 > scattered
    local cost='"\(.node_cpu_ms_per_save | r) ms; a save takes \(.save_ms | r) ms"'
    row '"1 MiB changed in \(.size_bytes | size), ranges known: CPU of three nodes", '"$cost"', "", "≤ 60 ms (25 ms)"' < small
    row '"… as 256 scattered pages", '"$cost"', "", "≤ 60 ms (25 ms)"' < scattered
    bench patch --size "$((5 * FILE_MIB))MiB" > large
    jq -s . small large | row '"… in \(.[1].size_bytes | size)",
        "\(.[1].node_cpu_ms_per_save | r) ms: \(.[1].node_cpu_ms_per_save | over($in[0].node_cpu_ms_per_save)) ×",
        "", "≤ 1.5 ×"'
    jq -s . small scattered large | row '"… bytes written by a holder, compaction included, in these three cases",
        (map(.written_bytes_per_save | size) | join("; ")), "", "≤ 4 MiB"'
    jq -s . small scattered large | row '"… peak memory of a node", (map(.peak_bytes | size) | join("; ")), "",
        "≤ " + (map(.size_bytes | memory_bound) | join("; "))'
}

part_directory() {
    start_cluster
    "${python[@]}" create_directory state-n1 "$DIRECTORY_MIB" "$FILES" "$BUSY_MIB"
    start_writer n1 --lease 30s
    wait_for agent-n1 has_cuts 3 agent-n1
    local begun=$EPOCHREALTIME
    sleep "$SHORT"
    "${python[@]}" saves "$begun" "$EPOCHREALTIME" agent-n1.log | row '
        "Directory of \(env.DIRECTORY_MIB | mib | size) in \(env.FILES) files, with a log and a busy file of \(env.BUSY_MIB) MiB",
        versions, "", "one a second"'
    pause_row "$begun" "$EPOCHREALTIME" agent-n1 '≤ 50 ms'
    memory_row "$DIRECTORY_MIB"
}

part_files() {
    need_release 0.3.0
    "${python[@]}" create_files state "$MANY_FILES"
    sync --file-system .
    cost_of_files own > own
    programs=$released/0.3.0 cost_of_files peer > peer
    jq -s . own peer | row '"\(env.MANY_FILES) files, one changed: the agent'\''s CPU per save",
        "\(.[0].cpu | r) s: \(.[0].cpu | over($in[1].cpu)) ×", "0.3.0 \(.[1].cpu | r) s", "≤ 0.3 ×"'
    jq -s . own peer | row '"… its peak memory",
        "\(.[0].peak | size): \(.[0].peak | over($in[1].peak)) ×", "0.3.0 \(.[1].peak | size)", "≤ 0.3 ×"'
}

# `cost_of_files AGENT` saves a growing log beside those files.
cost_of_files() {
    local cpu first
    start_cluster
    start_agent "$1" n1 app state/ --lease 30s --pause-max 10s "${agent_flags[@]}" \
        -- sh -c 'while sleep 0.2; do echo line; done >> state/log'
    wait_for "$1" has_cuts 2 "$1"
    cpu=$(cpu_of_agent "$1") first=$(cuts "$1")
    wait_for "$1" has_cuts $((first + RUNS)) "$1"
    jq -n "{cpu: (($(cpu_of_agent "$1") - $cpu) / $RUNS), peak: ($(awk '$1 == "VmHWM:" { print $2 }' "/proc/${pids[$1]}/status") * 1024)}"
    stop "$1"
    stop dev
    rm -r nodes dev.log .state.*
}

part_delta() {
    need rsync rsync
    need tc iproute2
    local cells='"\(.delta_ms / 1000 | r) s: \(.rsync_ratio | r) ×", "rsync \(.rsync_ms / 1000 | r) s", "≤ 0.5 × (0.3 ×)"'
    bench delta --size "${FILE_MIB}MiB" --runs "$RUNS" --copy > copied
    row '"`cairn save` of \(.size_bytes | size) with 1 % changed, 1 Gbit/s", '"$cells" < copied
    bench delta --size "${FILE_MIB}MiB" --runs "$RUNS" > moved
    row '"… with `--move`", '"$cells" < moved
}

part_takeover() {
    start_cluster
    "${python[@]}" create_directory state-n1 "$DIRECTORY_MIB" "$FILES" "$BUSY_MIB"
    start_writer n1 --standby --lease "${LEASE}s"
    wait_for agent-n1 has_cuts 3 agent-n1
    start_writer n2 --standby --lease "${LEASE}s"
    wait_for agent-n2 grep -q '"applied"' agent-n2.log
    sleep $((SHORT / 2))

    local role killed
    role=$(cairn cluster status | jq -r 'if .leader == "n1" then "the leader" else "a follower" end')
    if grep '"claimed"' agent-n2.log; then exit 1; fi
    killed=$EPOCHREALTIME
    kill_machine n1
    wait_for agent-n2 grep -q '"started"' agent-n2.log
    "${python[@]}" started_since "$killed" agent-n2.log | role=$role row '
        "Takeover with that directory, from \(env.role), lease \(env.LEASE) s", "\(r) s", "",
        "≤ \(env.LEASE | tonumber + 1.5) s"'
    wait_for agent-n2 has_cuts 2 agent-n2
    stop agent-n2
    diff --recursive --brief --exclude log --exclude busy state-n1 state-n2
    "${python[@]}" check_directory state-n2
}

start_writer() { start_agent "agent-$1" "$1" app "state-$1/" "${@:2}" -- "${python[@]}" write_directory "state-$1" 100; }

part_agents() {
    start_cluster
    local nth begun ended
    "${python[@]}" create_directory state 4 0 4
    for nth in $(seq "$AGENTS"); do
        cp -r state "state-$nth"
        start_agent "agent-$nth" "n$((nth % 3 + 1))" "app/$nth" "state-$nth/" --lease 30s \
            -- "${python[@]}" write_directory "state-$nth" 5
    done
    for nth in $(seq "$AGENTS"); do wait_for "agent-$nth" has_cuts 2 "agent-$nth"; done
    begun=$EPOCHREALTIME
    sleep "$SHORT"
    ended=$EPOCHREALTIME
    for nth in $(seq "$AGENTS"); do kill_process "agent-$nth"; done
    for nth in $(seq "$AGENTS"); do "${python[@]}" saves "$begun" "$ended" "agent-$nth.log"; done | jq -s . | row '
        "\(length) agents that each save every second: the slowest",
        (min_by(.versions) + {failed: (map(.failed) | add), gap: {longest: (map(.gap.longest) | max)}} | versions),
        "the fastest \(map(.versions) | max)", "none falls behind (300 agents)"'
    memory_row $((4 * AGENTS))
}

part_load() {
    bench patch --load --size "${FILE_MIB}MiB" --ranges 256 --runs "$RUNS" > loads
    row '"Load \(.size_bytes | size) with 40 % in patches, to a file on a holder",
        "\(.local_ms / 1000 | r) s: \(.local_ratio | r) ×", "plain \(.plain_local_ms / 1000 | r) s", "≤ 1.5 ×"' < loads
    row '"… onto a node without a copy",
        "\(.remote_ms / 1000 | r) s: \(.remote_ratio | r) ×", "plain \(.plain_remote_ms / 1000 | r) s", "≤ 1.5 ×"' < loads
}

part_full() {
    need_release 0.2.0
    compare "Full save of $FILE_MIB MiB" save
    compare "… over a version that differs in every block" delta --unshaped --changed 100
    compare "Full load of $FILE_MIB MiB" load
}

# `compare TITLE BENCHMARK FLAG…` runs a benchmark with these programs and the released ones, in turn.
compare() {
    local flags=("${@:2}" --size "${FILE_MIB}MiB" --runs 1 --without-peers)
    for _ in $(seq "$RUNS"); do
        bench "${flags[@]}" | jq ".$2_ms / 1000" >> "$2.new"
        programs=$released/0.2.0 bench "${flags[@]}" | jq ".$2_ms / 1000" >> "$2.old"
    done
    jq -s . "$2.new" "$2.old" | title=$1 row '.[:length / 2] as $new | .[length / 2:] as $old |
        env.title, "\($new | spread): \(($new | median) / ($old | median) | r) ×", "0.2.0 \($old | spread)", "≤ 1 ×"'
}

start_server() {
    start_agent "agent-$1" "$1" db "state-$1/" --standby --lease "${LEASE}s" --stop-signal INT --grace 5m \
        "${agent_flags[@]}" -- "${postgres[@]}" -D "state-$1"
}

create_database() {
    become_postgres
    "${as[@]}" initdb --no-sync --data-checksums -A trust -U postgres -D state-n1 > /dev/null
    start server "${as[@]}" "${postgres[@]}" -D state-n1
    wait_for server pg_isready -q
    # One unit of scale takes 15 MiB.
    pgbench --initialize --quiet --scale $(((POSTGRES_MIB + 14) / 15)) 2> pgbench-init.log
    stop server INT
    sync --file-system .
}

part_successor() {
    local killed returned state_mib
    create_database
    state_mib=$(du --summarize --block-size 1M state-n1 | cut -f 1)
    start_cluster
    start_server n1
    wait_for agent-n1 pg_isready -q
    wait_for agent-n1 has_saves 1 agent-n1
    start_server n2
    wait_for agent-n2 grep -q '"applied"' agent-n2.log
    start clients run_clients
    wait_for agent-n1 has_saves $(($(saves agent-n1) + 3)) agent-n1
    wait_for agent-n1 is_replicated

    killed=$EPOCHREALTIME
    kill_machine n1
    wait_for agent-n2 grep -q '"started"' agent-n2.log
    wait_for agent-n2 has_saves "$RETURN_AFTER" agent-n2
    returned=$EPOCHREALTIME
    start_node n1
    start_server n1
    wait_for agent-n2 has_saves 2 agent-n2
    "${python[@]}" saved_after_start agent-n2.log | mib=$state_mib row '
        "PostgreSQL of \(env.mib | mib | size) \(env.FLAGS): first version after a takeover", "\(r) s", "", "≤ 20 s (5 s)"'
    "${python[@]}" started_since "$killed" agent-n2.log | row '"… from the kill to its start, lease \(env.LEASE) s", "\(r) s", "", ""'
    wait_for agent-n1 grep -q '"applied"' agent-n1.log
    curl --fail --silent --noproxy '*' "http://$(node n1 http)/metrics" | awk '/^cairn_transfer_bytes.*received/ { print $2 }' |
        seconds=$(jq -n "$EPOCHREALTIME - $returned") row '"… received by the former owner until it stands by",
            "\(size) in \(env.seconds | tonumber | r) s", "", "only the changes"'
    touch finished
    finish clients
    stop agent-n1
    stop agent-n2
    cairn load db --out loaded > /dev/null
    diff --recursive --brief state-n2 loaded
}

saves() { grep -c '"saved"' "$1.log" || true; }
has_saves() { (($(saves "$2") >= $1)); }

part_postgres() {
    create_database
    start_cluster
    start sampler sample_disks
    start_server n1
    wait_for agent-n1 has_cuts 1 agent-n1
    start_server n2
    wait_for agent-n2 grep -q '"applied"' agent-n2.log
    start clients run_clients
    local begun=$EPOCHREALTIME first=$SECONDS lost repaired killed serving ended owner standby
    sleep_until() { ((SECONDS - first >= $1)) || sleep $((first + $1 - SECONDS)); }
    # An overloaded machine can cause further takeovers.
    find_roles() { if is_owner n1; then owner=n1 standby=n2; else owner=n2 standby=n1; fi; }

    sleep_until $((LONG / 5))
    lost=$EPOCHREALTIME
    replace_node n3
    repaired=$EPOCHREALTIME

    sleep_until $((LONG * 3 / 5))
    find_roles
    wait_for n3 succeeds cairn node check "$owner"
    killed=$EPOCHREALTIME
    kill_machine "$owner"
    wait_for "agent-$standby" is_owner "$standby"
    wait_for "agent-$standby" pg_isready -q
    serving=$EPOCHREALTIME
    # The former owner returns as a standby.
    start_node "$owner"
    start_server "$owner"
    wait_for "agent-$standby" has_cuts $(($(cuts "agent-$standby") + 3)) "agent-$standby"
    wait_for "$owner" is_replicated
    sleep_until "$LONG"
    touch finished
    finish clients
    ended=$EPOCHREALTIME
    find_roles

    local state_mib committed
    state_mib=$(du --summarize --block-size 1M "state-$owner" 2> /dev/null | cut -f 1) || true
    committed=$(awk '/actually processed/ { sum += $NF } END { print sum }' clients.log)
    "${python[@]}" saves "$begun" "$ended" agent-n[12].log | mib=$state_mib committed=$committed row '
        "PostgreSQL of \(env.mib | mib | size) with its log, \(env.committed | tonumber / $in.seconds | round) transactions a second",
        versions, "", "saved throughout"'
    pause_row "$begun" "$ended" 'agent-n[12]'
    echo "[$lost, $repaired, $killed, $serving]" | row '"… from the loss of a node to its repair; from a kill to the next server",
        "\(.[1] - .[0] | r) s; \(.[3] - .[2] | r) s", "", ""'
    memory_row "$state_mib"
    kill_process sampler
    jq -s 'group_by(.node) | map(max_by(.bytes))' disks | mib=$state_mib row '"… largest disk use of n1, n2 and n3",
        (map("\(.bytes | size): \(.bytes / (env.mib | mib) | r) ×") | join("; ")),
        "bases and plain copies at that time: \(map(.wholes) | join("; "))", "≤ 1.5 × for each"'

    stop "agent-$standby"
    stop "agent-$owner"
    cairn load db --out loaded > /dev/null
    diff --recursive --brief "state-$owner" loaded
    pg_checksums --check loaded > checksums.log
    start server "${as[@]}" "${postgres[@]}" -D loaded
    wait_for server pg_isready -q
    pg_amcheck --install-missing --heapallindexed
    psql --no-psqlrc --tuples-only --command "select json_build_object('lost', $committed - count(*), 'sums', array[
        sum(delta), (select sum(abalance) from pgbench_accounts), (select sum(tbalance) from pgbench_tellers),
        (select sum(bbalance) from pgbench_branches)]) from pgbench_history" |
        claims=$(cat agent-n[12].log | grep -c '"claimed"') row '
        if .sums | unique | length > 1 then error(tojson) else . end | "… the data afterwards",
        "intact; takeovers: \(env.claims | tonumber - 1); transactions lost: \(.lost)", "", "intact"'
    stop server INT
}

# pgbench ends with its server, so it runs in rounds.
run_clients() {
    until [ -e finished ]; do
        pgbench --no-vacuum --client 2 --time 5 ${TPS:+--rate "$TPS"} || sleep 0.2
    done
}

sample_disks() {
    set +e
    while sleep 1; do
        for node in n1 n2 n3; do
            printf '{"node": "%s", "bytes": %d, "wholes": %d}\n' "$node" "$(du -sB1 "nodes/$node" | cut -f 1)" \
                "$(find "nodes/$node/segments" -name '*.base' -o -name '*.seg' | wc -l)" >> disks
        done
    done
}

# Kills a node, replaces it with an empty one, and waits until the newest version has all its copies again.
replace_node() {
    kill_machine "$1"
    wait_for dev succeeds cairn node remove "$1" --yes
    find "nodes/$1" -mindepth 1 ! -name cairnd.toml -delete
    "${as[@]}" "$programs/cairnd" join --config "nodes/$1/cairnd.toml" --seed "$(node n1 endpoint)" > join.log 2>&1
    start_node "$1"
    wait_for "$1" is_replicated
}

is_owner() { [ "$(cairn show db | jq -r .owner)" = "$1" ]; }
is_replicated() { cairn show db | succeeds jq -e '.copies_live == 3'; }

export SQLITE_MIB DIRECTORY_MIB FILES BUSY_MIB MANY_FILES LONG LEASE FLAGS
run_parts
