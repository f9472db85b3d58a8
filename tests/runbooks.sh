#!/usr/bin/env bash
# Follows the runbooks of docs/operations.md and docs/global-storage.md as they are written, on small Debian machines with the
# package. The upgrade installs the same release again; the tests in tests/tests/compat start from older ones.
# A service lists its starts in its state, and must continue that list through every runbook. Needs root.
#
#   tests/runbooks.sh [DIRECTORY-OF-PROGRAMS]    # default: a dist build
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] || { echo "SKIPPED: machines need root" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh
need jq jq

page=docs/operations.md
token=
starts=

fail() {
    echo "FAILED: $*"
    exit 1
}

# `example HEADING NUMBER` prints the commands of that example in a section of the page, each with its prompt.
example() {
    awk -v heading="## $1" -v number="$2" '
        /^## / { inside = $0 == heading }
        inside && /^```text/ { count++ }
        inside && count == number && /^h[0-9]# /' "$page" | grep . || fail "$page has no example $2 under \"$1\"" >&2
}

# Runs the commands on its input. The page's addresses and its invitation are replaced with the real ones.
type_commands() {
    local prompt command repeat log=$debian/command-$BASHPID.log
    while read -r prompt command; do
        command=${command//10.0./10.78.}
        repeat=
        [[ $command != *'# repeat until'* ]] || repeat=eventually
        $repeat debian_run "${prompt%#}" bash -c "cd /srv; ${command/cairn-join:…/$token}" < /dev/null > "$log" 2>&1 || {
            cat "$log"
            debian_run "${prompt%#}" journalctl --no-pager --lines 40 --unit 'cairn*'
            fail "$prompt $command"
        }
        [[ $command != 'cairn node invite'* ]] || token=$(grep -om 1 'cairn-join:[^ ]*' "$log")
    done
}

# `follow HEADING NUMBER…` runs those examples of a section. `AS='h2 h1'` runs the commands for h2 on h1 instead.
follow() {
    local number commands
    for number in "${@:2}"; do
        commands=$(example "$1" "$number")
        [ -z "${AS:-}" ] || commands=${commands//"${AS% *}"/"${AS#* }"}
        type_commands <<< "$commands"
    done
    printf 'ok %3d s  %s (%s)%s\n' $SECONDS "$1" "${*:2}" "${AS:+ on ${AS#* }}"
}

add_service() {
    cairn service add counter --state /srv/counter/ --every 1s -- sh -c 'echo "$CAIRN_EPOCH" >> "$CAIRN_STATE/starts"; exec sleep infinity'
}

saved_starts() {
    debian_run h1 sh -c 'cairn load counter --out - 2> /dev/null | tar -xO --wildcards "*starts"'
}

# Succeeds if the service runs, and has saved the known starts, followed by that in the current epoch.
has_continued() {
    local epoch
    epoch=$(debian_run h1 cairn -o json apps | jq -e '.apps[] | select(.state == "running") | .epoch') &&
        [[ $(saved_starts) == "$starts"*"$epoch" ]]
}

until_service_continues() {
    eventually has_continued || fail "the service has not continued after its starts in the epochs ${starts//$'\n'/ }"
    starts=$(saved_starts)
}

until_healthy() {
    eventually debian_run h1 cairn cluster health || fail "the cluster is not healthy"
}

are_copies_checked() {
    debian_run h1 cairn -o json cluster recovery | jq -e 'all(.nodes[]; .waiting == 0) and .versions_missing == 0'
}

until_copies_are_checked() {
    eventually are_copies_checked || fail "the recovery has not found all copies"
}

is_down() {
    debian_run h1 cairn node ls --state down | grep -w "$1"
}

install_package() {
    apt-get install -y --no-install-recommends ./*.deb
}

new_machine() {
    debian_copy fresh "$1"
    # The installation has recorded the host name.
    sed -i "s/^name = .*/name = \"$1\"/" "$debian/$1/etc/cairn/cairnd.toml"
    debian_boot "$1"
}

replace_machine() {
    debian_kill "$1"
    rm -rf "${debian:?}/$1"
    new_machine "$1"
}

use_global_storage() {
    chown cairn /mnt/cairn
    sed -i '/^\[global\]/a url = "file:///mnt/cairn"\nbackup_every = "1s"' /etc/cairn/cairnd.toml
    mkdir /etc/systemd/system/cairnd.service.d
    printf '[Service]\nReadWritePaths=-/mnt/cairn\n' > /etc/systemd/system/cairnd.service.d/global.conf
    systemctl daemon-reload
}

create_cluster() {
    debian_create fresh systemd systemd-sysv dbus procps
    debian_packages "$debian/fresh/srv" ${programs:+--programs "$programs"}
    check fresh install_package
    mkdir "$debian/shared"
    debian_options=("--bind=$debian/shared:/mnt/cairn")
    debian_connect h1 h2 h3 h4
    for machine in h1 h2 h3 h4; do new_machine $machine; done
    check h1 cairn-setup init --advertise 10.78.0.1
    for machine in h2 h3 h4; do AS="h4 $machine" follow 'Add a node' 1; done
    for machine in h2 h1; do check $machine add_service; done
    until_service_continues
    until_healthy
}

maintain_and_upgrade() {
    follow 'Stop a node for maintenance' 1
    until_service_continues
    follow 'Stop a node for maintenance' 2
    check h2 systemctl is-active cairn-run@counter
    follow 'Upgrade node by node' 1
    for machine in h1 h3 h4; do AS="h2 $machine" follow 'Upgrade node by node' 1; done
    follow 'Upgrade node by node' 2
    AS='h2 h1' follow 'Upgrade node by node' 2
    until_service_continues
}

replace_nodes() {
    replace_machine h3
    eventually is_down h3 > /dev/null
    follow 'Replace a dead node' 1
    AS='h4 h3' follow 'Add a node' 1
    until_healthy
    # h4 has taken the vote of h3, and now returns it.
    follow 'Drain and remove a node' 1 2
    until_healthy
}

lose_the_quorum() {
    for machine in h2 h3; do replace_machine $machine; done
    check h1 exits 5 cairn --timeout 3s ls
    follow 'Recover from a lost quorum' 1 2 3
    until_copies_are_checked
    for machine in h2 h3; do AS="h4 $machine" follow 'Add a node' 1; done
    follow 'Recover from a lost quorum' 4
    until_service_continues
    until_healthy
}

restore_a_backup() {
    check h1 systemctl stop 'cairn-run@*'
    follow 'Back up and restore the metadata' 1
    for machine in h1 h2 h3 h4; do check $machine systemctl stop cairnd; done
    follow 'Back up and restore the metadata' 2
    for machine in h2 h3 h4; do AS="h4 $machine" follow 'Recover from a lost quorum' 3; done
    until_copies_are_checked
    follow 'Recover from a lost quorum' 4
    until_service_continues
    until_healthy
}

is_archived() {
    debian_run h1 cairn -o json global status | grep '"waiting": 0' && compgen -G "$debian/shared/*/backups/*"
}

# Retention may remove the version first, which the commands report with exit 3.
remove_version() {
    { cairn unpin counter --version "$1" && cairn rm counter --version "$1" --yes; } || [ $? = 3 ]
}

lose_every_node() {
    local missing version
    check h1 use_global_storage
    check h1 systemctl restart cairnd
    eventually is_archived > /dev/null
    for machine in h1 h2 h3 h4; do replace_machine $machine; done
    check h1 use_global_storage
    page=docs/global-storage.md follow 'Restore after losing every node' 1
    for machine in h2 h3; do AS="h4 $machine" follow 'Add a node' 1; done
    missing=$(debian_run h1 cairn -o json cluster recovery | jq '.missing[].version')
    [ -n "$missing" ] || fail "every version was uploaded, so the restore has nothing to remove"
    page=docs/global-storage.md follow 'Restore after losing every node' 2
    check h2 add_service
    until_service_continues
    for version in $missing; do check h1 remove_version "$version"; done
    until_healthy
}

renumber() {
    systemctl stop cairnd
    sed -i 's/10\.78\.0\./10.78.1./' /etc/cairn/cairnd.toml
}

has_new_addresses() {
    [ "$(debian_run h1 cairn node ls | grep -c 10.78.1.)" = 3 ]
}

change_all_addresses() {
    local n nodes=()
    for n in 1 2 3; do
        check h$n renumber
        ip -n "$debian_id-h$n" address flush dev eth0
        ip -n "$debian_id-h$n" address add "10.78.1.$n/24" dev eth0
    done
    for n in 1 2 3; do
        AS="h1 h$n" follow 'Change all addresses' 1 &
        nodes+=($!)
    done
    eventually has_new_addresses || fail "the nodes have not registered their new addresses"
    for n in 1 2 3; do check h$n pkill -INT --exact cairnd; done
    for n in "${nodes[@]}"; do wait "$n"; done
    for n in 1 2 3; do check h$n systemctl start cairnd; done
    check h2 systemctl restart cairn-run@counter
    until_service_continues
    until_healthy
}

create_cluster
maintain_and_upgrade
replace_nodes
lose_the_quorum
restore_a_backup
lose_every_node
change_all_addresses
echo "the service has kept all $(wc -l <<< "$starts") of its starts"
