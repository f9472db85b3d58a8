# Clients that write to PostgreSQL, and the ledger of the rows that it has acknowledged.
#
# Every host has a client outside Kubernetes, which writes to any instance on that host. A line of the ledger has the
# row's time, which is also its key; the start time of the instance; and the identifier that initdb has chosen.

psql_program() { ls -v /usr/lib/postgresql/*/bin/psql | tail -n 1; }

# write_rows PSQL ADDRESS: runs on a host.
write_rows() {
    while :; do
        "$1" -XqAt -F ' ' -v ON_ERROR_STOP=1 "host=$2 user=postgres connect_timeout=2 keepalives_idle=2 tcp_user_timeout=9000 keepalives_interval=1" <<'END'
create table if not exists rows (at bigint primary key);
insert into rows values (extract(epoch from clock_timestamp()) * 1e6)
returning at, (extract(epoch from pg_postmaster_start_time()) * 1e6)::bigint, (pg_control_system()).system_identifier
\watch 0.2
END
        sleep 0.2
    done
}

# Each client has its own process group, and records its id in the host's /run.
start_clients() {
    local host address
    address=$(field "service/$1" .spec.clusterIP)
    : > "$state/$1.ledger"
    for host in "${HOSTS[@]}"; do
        lab exec "$host" setsid --fork bash -c "echo \$\$ >> /run/clients; $(declare -f write_rows)
            write_rows $(psql_program) $address" < /dev/null >> "$state/$1.ledger" 2>> "$state/log/clients.log"
    done
}

stop_clients() {
    local host
    for host in "${HOSTS[@]}"; do
        lab exec "$host" bash -c 'for id in $(cat /run/clients); do kill -- "-$id"; done; rm /run/clients' 2> /dev/null || true
    done
}

sql() { eventually k exec "$1-0" -- psql -XAtc "$2"; }
ledger() { grep -E '^[0-9]{16} [0-9]{16} [0-9]{19}$' "$state/$1.ledger" | sort; }
last_row() { ledger "$1" | awk 'END { print $1 }'; }
instances() { ledger "$1" | cut -d' ' -f2 | sort -u | wc -l; }

# first_row_since DATABASE TIME: the first row of an instance that has started after that time.
first_row_since() { ledger "$1" | awk -v time="$2" '$2 > time && !found++ { print $1 } END { exit !found }'; }

await_rows() { await "$1 takes writes" exceeds $(($(now) + 1000000)) last_row "$1"; }

# check_rows DATABASE [TIME]: the database must have all acknowledged rows, or those up to that time.
check_rows() {
    local rows=$state/$1.acknowledged stored=$state/$1.stored lost
    await_rows "$1"
    ledger "$1" > "$rows"
    sql "$1" 'select at from rows order by at' > "$stored"
    mapfile -t lost < <(cut -d' ' -f1 "$rows" | comm -23 - "$stored")
    figure "$1: rows" "$(wc -l < "$rows") acknowledged by $(instances "$1") instances, ${#lost[@]} lost"
    if [ ${#lost[@]} -gt 0 ]; then
        figure "$1: work lost" "$(seconds $((lost[-1] - lost[0])))"
        [ $# = 2 ] && [ "${lost[0]}" -gt "$2" ] || fail "$1 has lost row ${lost[0]}, which it had to keep"
    fi
    expect "$1: databases that initdb has created" "$(cut -d' ' -f3 "$rows" | sort -u | wc -l)" 1
    awk '$2 != instance && $2 <= previous { exit 1 } { previous = $1; instance = $2 }' "$rows" ||
        fail "$1: an instance has written after the next one had started"
    quietly eventually k exec "$1-0" -- pg_amcheck --install-missing --heapallindexed --table rows postgres
}
