#!/usr/bin/env bash
# Debian's PostgreSQL, installed with `cairn service add`, must keep every confirmed row through a disk that is mounted late,
# a machine that is restored from an earlier copy, and the removal of its name. Needs root and /dev/fuse.
#
#   tests/restores.sh [DIRECTORY-OF-PROGRAMS]    # default: a dist build
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] && [ -c /dev/fuse ] || { echo "SKIPPED: machines need root and /dev/fuse" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh
debian_options=(--system-call-filter='@keyring bpf fanotify_init fanotify_mark')
rows=0

# These functions run on h1. Its database is on a disk that /etc/fstab does not list.

mount_disk() { mount --bind /mnt/disk /var/lib/postgresql/15; }

sql() { runuser -u postgres -- psql -Atqc "$1"; }

app() { cairn -o jsonl apps db | jq -e "$1"; }

create_database() {
    systemctl stop postgresql@15-main
    mv /var/lib/postgresql/15 /mnt/disk
    mkdir /var/lib/postgresql/15
    mount_disk
    systemctl start postgresql@15-main
    eventually sql 'create table t (n serial)'
}

add() {
    cairn service add db --unit postgresql@15-main --state /var/lib/postgresql/15/main --every 1s "$@"
}

# Without --sync, a row counts as confirmed once the agent has proved that a version has it.
insert_ten_rows() {
    local began
    for _ in {1..10}; do sql 'insert into t default values'; done
    began=$(date +%s%3N)
    is_saved() { app ".checked_ms != null and .checked_ms + 1000 < $(($(date +%s%3N) - began))"; }
    eventually is_saved
}

has_rows() {
    eventually app '.state == "running"' || eventually app '.state == "running"'
    eventually sql 'select 1'
    [ "$(sql 'select count(*) from t')" = "$1" ]
}

start_without_the_disk() {
    systemctl stop cairn-run@db
    umount /var/lib/postgresql/15
    find /var/lib/postgresql/15 -mindepth 1 -delete
    systemctl start cairn-run@db
}

disk_arrives_and_fails_health() {
    mount_disk
    eventually app 'any(.warnings[]; .type == "covered_path")'
    exits 1 cairn cluster health
    systemctl restart cairn-run@db
}

crashed_service_waits_after_the_removal() {
    install -D -m 644 /dev/stdin /run/systemd/system/cairn-run@db.service.d/late.conf <<< $'[Service]\nRestart=no'
    systemctl daemon-reload
    systemctl kill --kill-who main --signal KILL cairn-run@db
    eventually cairn rm db --yes
    systemctl start cairn-run@db
    eventually app 'any(.warnings[]; .type == "unused_files")'
    exits 1 pgrep -x postgres
}

name_waits_for_the_files_of_another_machine() {
    is_awaited() { cairn apps first 2>&1 | grep 'waits for the files on h2'; }
    eventually is_awaited
    exits 4 cairn service add first --state /srv/first -- sleep 1d |& grep 'waits for the files on h2'
    exits 1 test -e /etc/systemd/system/cairn-run@first.service
    eventually cairn rm first --yes
}

# This one runs on h2.
agent_dies_before_the_first_save() {
    echo data > /srv/first
    # shellcheck disable=SC2016
    exits 137 cairn run first --state /srv/first --before-save 'kill -9 $PPID' -- true
}

write() {
    check h1 insert_ten_rows
    rows=$((rows + 10))
}

late_disk() {
    check h1 start_without_the_disk
    check h1 has_rows $rows
    write
    check h1 disk_arrives_and_fails_health
    check h1 has_rows $rows
}

# The copy is of one instant, like the snapshot of a virtual machine, and includes the node's data directory.
restored_machine() {
    local freezer
    freezer=$(debian_cgroup h1)/payload/cgroup.freeze
    echo 1 > "$freezer"
    cp -a "$debian/h1" "$debian/yesterday"
    echo 0 > "$freezer"
    check h1 has_rows $rows
    write
    debian_kill h1
    rm -r "$debian/h1"
    mv "$debian/yesterday" "$debian/h1"
    # This time the disk is there before the agent starts.
    echo '/mnt/disk /var/lib/postgresql/15 none bind' > "$debian/h1/etc/fstab"
    debian_boot h1
    debian_run h1 sh -c ': > /etc/fstab; systemctl daemon-reload'
    check h1 has_rows $rows
}

debian_create h1 systemd systemd-sysv dbus procps fuse3 jq postgresql
debian_packages "$debian/h1/srv" ${programs:+--programs "$programs"}
debian_run h1 sh -c 'dpkg -i /srv/*.deb' > /dev/null
echo 'c /dev/fuse 0666 - - - 10:229' > "$debian/h1/etc/tmpfiles.d/fuse.conf"
debian_copy h1 h2
debian_copy h1 h3
debian_connect h1 h2 h3
for machine in h1 h2 h3; do debian_boot $machine; done
check h1 cairn-setup init --name h1 --advertise 10.78.0.1
for machine in h2 h3; do
    check $machine cairn-setup join --name $machine --token "$(debian_run h1 cairn node invite | grep -o 'cairn-join:.*')"
done
check h2 agent_dies_before_the_first_save
check h1 name_waits_for_the_files_of_another_machine
check h1 create_database

# No other machine has an agent, so h1 always has to decide about its own files.
for mode in --capture=auto --sync; do
    check h1 add $mode
    write
    late_disk
    restored_machine
done
check h1 crashed_service_waits_after_the_removal
check h1 add --sync
check h1 has_rows $rows
echo "PostgreSQL has kept all $rows confirmed rows"
