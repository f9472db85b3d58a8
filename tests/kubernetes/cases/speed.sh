# pgbench on volumes and on a directory of the host. They take turns, because the machine's speed varies.
# By default, one short round only checks the databases. tests/bench/run asks for more.

SAVE_SECONDS=10
PGBENCH_ROUNDS=${CAIRN_TEST_ROUNDS:-1}
# Number of intervals between saves that a round measures.
INTERVALS=${CAIRN_TEST_INTERVALS:-1}

# cpu_of PATTERN HOST...: prints the CPU time of the matching processes, in hundredths of a second.
cpu_of() {
    local host
    for host in "${@:2}"; do
        lab exec "$host" sh -c 'for pid in $(pgrep -f "^[^ ]*$0"); do cat "/proc/$pid/stat"; done; true' "$1"
    done | awk '{ sum += $14 + $15 } END { print sum }'
}
cpu_times() { echo "$(cpu_of 'cairn kubernetes (driver|volume|guard)' 1) $(cpu_of 'cairnd start' 1) $(cpu_of 'cairnd start' 2 3)"; }

head_of() { segment "$(name_of "data-$1-0")" .head; }

# Prints the rate of a round, and the CPU times for one interval. An earlier interval gives all saves their full work.
pgbench_round() {
    local before rate head
    [ "$1" = host ] || head=$(head_of "$1")
    before=$(cpu_times)
    rate=$(in_app "$1" "pgbench --no-vacuum --client 4 --time $(((INTERVALS + 1) * SAVE_SECONDS)) --progress 1 2>&1" |
        awk -v from=$SAVE_SECONDS '/^progress/ && $2 > from { sum += $4; count++ } END { print int(sum / count) }')
    [ "$1" = host ] || quietly exceeds $((head + INTERVALS - 1)) head_of "$1" || fail "$1 was not saved in every interval"
    # The last save must not fall into the next round.
    [[ $1 == @(host|sync) ]] || sleep $SAVE_SECONDS
    echo "$rate $before $(cpu_times)" |
        awk -v n=$((INTERVALS + 1)) '{ print $1, int(($5 - $2) / n), int(($6 - $3) / n), int(($7 - $4) / n) }'
}

# sorted_column CLASS NUMBER
sorted_column() { cut -d' ' -f"$2" "$state/$1.rounds" | sort -n; }
median_of() { sorted_column "$@" | sed -n $(((PGBENCH_ROUNDS + 1) / 2))p; }

case_pgbench() {
    local classes class
    read -ra classes <<< "host ${CAIRN_TEST_DATABASES:-cuts alone mount sync}"
    use_chart
    schedule_only_on 1
    mkdir -m 777 "$state/host-1/var/lib/$namespace"
    apply <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $namespace}
spec: {storageClassName: host, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /var/lib/$namespace}}
END
    class cuts "every: ${SAVE_SECONDS}s"
    # In the lab, the other hosts compete for the pod's processors and disk. This class shows the cost without them.
    class alone "every: ${SAVE_SECONDS}s, replicas: '0'"
    class mount "every: ${SAVE_SECONDS}s, capture: mount"
    class sync 'sync: "true"'
    for class in "${classes[@]}"; do start_postgres "$class"; done
    for class in "${classes[@]}"; do
        quietly in_app "$class" 'pgbench --initialize --scale 5'
        quietly sql "$class" checkpoint
        : > "$state/$class.rounds"
    done
    sleep $SAVE_SECONDS
    for _ in $(seq "$PGBENCH_ROUNDS"); do
        for class in "${classes[@]}"; do pgbench_round "$class" >> "$state/$class.rounds"; done
    done
    for class in "${classes[@]}"; do
        figure "$class: transactions/s" "$(sorted_column "$class" 1 | xargs), $((100 * $(median_of "$class" 1) / $(median_of host 1)))%"
        figure "$class: CPU per interval" \
            "driver $(median_of "$class" 2)0 ms, node $(median_of "$class" 3)0 ms, other nodes $(median_of "$class" 4)0 ms"
        expect "$class: the accounts match their history" \
            "$(sql "$class" 'select sum(abalance) = (select sum(delta) from pgbench_history) from pgbench_accounts')" t
        stop_app "$class"
    done
}
