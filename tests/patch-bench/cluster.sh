# Starts and stops the processes of one part of a benchmark: nodes, agents and others. Each process has a name, and
# writes to NAME.log in the working directory.

declare -A pids
# A background job of a script ignores SIGINT unless its default is restored.
as=(env --default-signal=INT)

start() {
    "${@:2}" >> "$1.log" 2>&1 &
    pids[$1]=$!
}
wait_for() { await "${pids[$1]}" "$1.log" "${@:2}"; }
succeeds() { "$@" >> checks.log 2>&1; }
finish() {
    wait "${pids[$1]}"
    unset "pids[$1]"
}
stop() {
    kill "-${2:-TERM}" "${pids[$1]}"
    finish "$1"
}
kill_process() { { stop "$1" KILL || true; } 2> /dev/null; }

# Ends the processes of a part. An agent's guard then ends its application.
clean_up() {
    local code=$? name
    trap - ERR
    set +e
    [ -z "$logs" ] || { mkdir -p "$logs/$part" && find . -maxdepth 1 -name '*.log' -exec cp -t "$logs/$part" {} +; }
    for name in "${!pids[@]}"; do
        case $name in dev) ;; server*) stop "$name" QUIT ;; *) kill_process "$name" ;; esac
    done
    [ -z "${pids[dev]:-}" ] || stop dev
    findmnt --list --noheadings --output TARGET | grep -F "$PWD/" | xargs --no-run-if-empty -n 1 fusermount3 -uz
    exit "$code"
}

# Lets all further processes run as a user that PostgreSQL accepts, and sets `postgres` to the server's command.
become_postgres() {
    need_postgres
    # The build directory may be closed to the user postgres.
    cp "$programs/cairn" "$programs/cairnd" .
    programs=$PWD
    if [ "$EUID" = 0 ]; then
        chown postgres: .
        # The shared memory of a killed server ends with its namespace.
        as+=(unshare --ipc setpriv --reuid postgres --regid postgres --clear-groups)
    fi
    export PGHOST=$PWD PGUSER=postgres PGDATABASE=postgres
    postgres=(postgres -k "$PWD" -h '' -c dynamic_shared_memory_type=sysv)
}

cairn() { "${as[@]}" "$programs/cairn" -o json "$@"; }
bench() { "$programs/cairn" -o json bench "$@" --dir .; }
node() { jq -r --arg name "$1" '.nodes[] | select(.name == $name)'".$2" nodes/cluster.json; }
node_pids() { for name in n1 n2 n3; do echo "${pids[$name]:-$(node "$name" pid)}"; done; }

start_cluster() {
    start dev "${as[@]}" "$programs/cairnd" dev --nodes 3 --storage-nodes 0 --dir nodes --base-port 0
    wait_for dev grep -qs ^ready dev.log
    CAIRN_ENDPOINTS=$(jq -r '[.nodes[].endpoint] | join(",")' nodes/cluster.json)
    export CAIRN_ENDPOINTS
}

start_node() {
    start "$1" "${as[@]}" "$programs/cairnd" start --config "nodes/$1/cairnd.toml"
    wait_for "$1" succeeds cairn --endpoint "$(node "$1" endpoint)" node ls
}

# `start_agent PROCESS NODE NAME STATE FLAG… -- COMMAND…`
start_agent() {
    local endpoints
    endpoints=$(jq -r --arg own "$2" '.nodes | sort_by(.name != $own) | map(.endpoint) | join(",")' nodes/cluster.json)
    start "$1" "${as[@]}" "$programs/cairn" -o json --endpoint "$endpoints" run "$3" --state "$4" --every 1s "${@:5}"
}

# Kills a node and its agent.
kill_machine() {
    kill -KILL "$(node "$1" pid)"
    [ -z "${pids[agent-$1]:-}" ] || kill_process "agent-$1"
}

cuts() { grep -c 'after a pause' "$1.log" || true; }
has_cuts() { (($(cuts "$2") >= $1)); }
# The agent's children are its guard and its helpers. The application is a child of the guard.
cpu_of_agent() { cpu "${pids[$1]}" $(pgrep -P "${pids[$1]}"); }
cpu_of_nodes() { cpu $(node_pids); }
