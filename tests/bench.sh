# Helpers of the benchmark scripts. Source it in the root of the checkout, after tests/need.sh.
need jq jq

# Builds `cairn` and `cairnd`, and prints their directory.
build_programs() {
    cargo build --release -q -p cairn-client -p cairn-node --bins &&
        echo "$(cargo metadata --format-version 1 --no-deps | jq -r .target_directory)/release"
}

# Adds the programs of the newest PostgreSQL to PATH.
need_postgres() {
    [ -d /usr/lib/postgresql ] || need initdb postgresql
    PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1):$PATH
}

# `await PID LOG COMMAND…` repeats a command until it succeeds. It fails if the process exits first, or after TIMEOUT
# (600) seconds.
await() {
    local deadline=$((SECONDS + ${TIMEOUT:-600}))
    until "${@:3}"; do
        if ! kill -0 "$1" 2> /dev/null || ((SECONDS > deadline)); then
            { echo "gave up waiting for: ${*:3}"; tail -n 20 "$2"; } >&2
            exit 1
        fi
        sleep 0.2
    done
}

# `cpu PID…` prints the CPU time of the processes and their reaped children, in seconds. REAPED=0 leaves out the
# children.
cpu() {
    for pid; do cat "/proc/$pid/stat"; done |
        awk -v hz="$(getconf CLK_TCK)" -v reaped="${REAPED:-1}" \
            '{ t += $14 + $15 + reaped * ($16 + $17) } END { print t / hz }'
}
