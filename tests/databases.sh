#!/usr/bin/env bash
# Runs SQLite and PostgreSQL with --sync under the package's unchanged unit, on three small Debian machines. After each
# event of an operator's day, both must have every row that they have confirmed. Needs root and /dev/fuse.
#
#   tests/databases.sh [DIRECTORY-OF-PROGRAMS]    # default: a dist build
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] && [ -c /dev/fuse ] || { echo "SKIPPED: databases under systemd need root and /dev/fuse" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh

machines=(h1 h2 h3)
databases=(sqlite postgres)
# A real host offers these calls, which systemd-nspawn filters by default.
debian_options=(--system-call-filter='fanotify_init fanotify_mark')

# The functions below run on the machines. A confirmed row is noted beside its state, in the file `confirmed`.

install_databases() {
    apt-get install -y --no-install-recommends systemd dbus procps sqlite3 python3 postgresql ./*.deb
    systemctl mask postgresql
    echo 'c /dev/fuse 0666 - - - 10:229' > /etc/tmpfiles.d/fuse.conf
    install /dev/stdin /usr/local/bin/run-sqlite <<'END'
#!/usr/bin/python3
import sqlite3, time, uuid
db = sqlite3.connect("state/shop.db", isolation_level=None, timeout=60)
db.executescript("pragma journal_mode=wal; pragma synchronous=full; create table if not exists t(id)")
with open("confirmed", "a", 1) as confirmed:
    while True:
        row = str(uuid.uuid4())
        db.execute("insert into t values(?)", [row])
        confirmed.write(row + "\n")
        time.sleep(0.05)
END
    install /dev/stdin /usr/local/bin/run-postgres <<'END'
#!/bin/sh -e
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
[ -e state/PG_VERSION ] || initdb --pgdata state --username postgres --no-sync
exec postgres -D state -k ''
END
    install /dev/stdin /usr/local/bin/postgres-client <<'END'
#!/bin/bash
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
while sleep 0.1; do
    read -r row < /proc/sys/kernel/random/uuid
    psql -q -h 127.0.0.1 -U postgres -c "create table if not exists t(id text); insert into t values('$row')" &&
        echo "$row" >> /var/lib/cairn-run/postgres/confirmed || sleep 1
done 2> /dev/null
END
    printf '[Service]\nExecStart=/usr/local/bin/postgres-client\n' > /etc/systemd/system/postgres-client.service
    systemctl add-wants multi-user.target postgres-client
    for database in sqlite postgres; do
        cat > "/etc/cairn/run/$database.env" <<END
CAIRN_RUN_COMMAND=/usr/local/bin/run-$database
CAIRN_RUN_STATE=/var/lib/cairn-run/$database/state/
CAIRN_RUN_OPTIONS=--sync --standby --stop-signal INT --lease 15s
END
    done
}

start_node() {
    cairn-setup "$@"
}

start_agents() {
    systemctl enable --now cairn-run@sqlite cairn-run@postgres
}

# GNU tar exits 1 if a file has changed while it was read.
backup_job_reads_the_live_files() {
    systemd-run --wait --property SuccessExitStatus=1 --property ProtectSystem=full tar -cf /srv/backup.tar -C /var/lib cairn-run
    tar -tf backup.tar cairn-run/sqlite/state/shop.db-wal cairn-run/postgres/state/global/pg_control
    sqlite3 -cmd '.timeout 60000' /var/lib/cairn-run/sqlite/state/shop.db "vacuum into '/srv/backup.db'"
    [ "$(sqlite3 backup.db 'select count(*) > 0 from t')" = 1 ]
}

shell_reads_and_writes_through_the_mount() {
    sqlite3 -cmd '.timeout 60000' /var/lib/cairn-run/sqlite/state/shop.db "select count(*) from t; insert into t values('shell')"
    echo shell >> /var/lib/cairn-run/sqlite/confirmed
}

query_below_the_mount_is_locked_out() {
    mount --bind /var/lib/cairn-run /mnt
    exits 5 sqlite3 /mnt/sqlite/state/shop.db 'select count(*) from t' |& grep locked
    umount /mnt
    eventually cairn cluster health
    exits 1 journalctl --grep 'below the mount'
}

killed_agent_leaves_no_mount() {
    systemctl kill --kill-who main --signal KILL "cairn-run@$1"
    eventually sh -c "systemctl show --property SubState cairn-run@$1 | grep auto-restart"
    ls "/var/lib/cairn-run/$1/state"
}

# The functions below run on the host.

confirmed() {
    find "$debian"/h?/var/lib/cairn-run -maxdepth 2 -path "*/$1/confirmed" -exec cat {} + | sort
}

has_confirmed() {
    [ "$(confirmed "$1" | wc -l)" -ge "$2" ]
}

# Prints the machine on which a database runs.
owner_of() {
    local machine
    for machine in "${!debian_init[@]}"; do
        grep -q "/$1/state fuse.cairn" "/proc/${debian_init[$machine]}/mounts" && echo "$machine" && return
    done
}

rows_of() {
    case $1 in
        sqlite) debian_run "$(owner_of "$1")" sqlite3 -cmd '.timeout 60000' /var/lib/cairn-run/sqlite/state/shop.db 'select id from t' ;;
        postgres) debian_run "$(owner_of "$1")" psql -At -h 127.0.0.1 -U postgres -c 'select id from t' ;;
    esac
}

# `survives EVENT` waits until each database has confirmed 20 more rows, and checks that it has all of them.
survives() {
    local database goal lost machine
    for database in "${databases[@]}"; do
        goal=$(($(confirmed "$database" | wc -l) + 20))
        lost="an unknown number"
        # A takeover and a recovery may each take their time.
        if eventually has_confirmed "$database" $((goal - 19)) || eventually owner_of "$database" && eventually has_confirmed "$database" $goal; then
            confirmed "$database" > "$debian/expected"
            lost=$(rows_of "$database" | sort | comm -13 - "$debian/expected" | wc -l)
        fi
        if [ "$lost" != 0 ]; then
            for machine in "${!debian_init[@]}"; do debian_run "$machine" journalctl --no-pager --lines 30 --unit "cairn-run@$database"; done
            echo "FAILED: $database has lost $lost of its rows after $1"
            exit 1
        fi
        printf 'ok %3d s  %s: %s has all %d rows after %s\n' $SECONDS "$(owner_of "$database")" "$database" "$(wc -l < "$debian/expected")" "$1"
    done
}

debian_create h1
debian_packages "$debian/h1/srv" ${programs:+--programs "$programs"}
check h1 install_databases
debian_copy h1 h2
debian_copy h1 h3
debian_connect "${machines[@]}"
for machine in "${machines[@]}"; do debian_boot "$machine"; done
check h1 start_node init --name h1 --advertise 10.78.0.1
for machine in h2 h3; do
    check $machine start_node join --name $machine --token "$(debian_run h1 cairn node invite 2> /dev/null | grep -o 'cairn-join:.*')"
done
check h1 start_agents
survives "the start"
check h2 start_agents
check h3 start_agents

check h1 backup_job_reads_the_live_files
check h1 shell_reads_and_writes_through_the_mount
check h1 query_below_the_mount_is_locked_out
survives "a backup and two queries"

debian_kill h1
survives "the loss of the machine"
debian_boot h1

# The outage lasts until both leases have expired.
owner=$(owner_of sqlite)
for signal in STOP CONT; do
    for machine in "${machines[@]}"; do
        [ "$machine" = "$owner" ] || debian_run "$machine" systemctl kill --signal $signal cairnd
    done
    [ $signal = CONT ] || for database in "${databases[@]}"; do eventually exits 1 owner_of "$database"; done
done
survives "an outage of the quorum"

for database in "${databases[@]}"; do check "$(owner_of "$database")" killed_agent_leaves_no_mount "$database"; done
survives "a kill of the agent"

owner=$(owner_of postgres)
# This signal makes systemd power off.
kill -RTMIN+4 "${debian_init[$owner]}"
eventually test ! -e "/proc/${debian_init[$owner]}"
debian_kill "$owner"
debian_run "$owner" journalctl --unit cairn-run@postgres --lines 5 | grep -q 'Deactivated successfully'
survives "a shutdown"
