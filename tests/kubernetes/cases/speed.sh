# pgbench on volumes and on a directory of the host. Only one database exists at a time.

# Prints the median rate of three runs of 20 s, each of which spans two saves.
pgbench_rate() {
    start_postgres "$1"
    quietly in_app "$1" 'pgbench --initialize --scale 5'
    quietly sql "$1" checkpoint
    for _ in 1 2 3; do
        in_app "$1" 'pgbench --no-vacuum --client 4 --time 20' | grep -oP '^tps = \K[0-9]+'
    done | sort -n | sed -n 2p
    expect "$1: the accounts match their history" \
        "$(sql "$1" 'select sum(abalance) = (select sum(delta) from pgbench_history) from pgbench_accounts')" t
    stop_app "$1"
}

case_pgbench() {
    local base rate database
    use_chart
    schedule_only_on 1
    mkdir -m 777 "$state/host-1/var/lib/$namespace"
    apply <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $namespace}
spec: {storageClassName: host, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /var/lib/$namespace}}
END
    class cuts 'every: 10s'
    class sync 'sync: "true"'
    base=$(pgbench_rate host)
    figure "host directory" "$base transactions/s"
    for database in "${DATABASES[@]}"; do
        rate=$(pgbench_rate "$database")
        figure "$database" "$rate transactions/s, $((100 * rate / base))%"
    done
}
