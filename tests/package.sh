#!/usr/bin/env bash
# Builds the packages and uses them on three small Debian machines: `plain` has no systemd, `h1` installs the .deb, and
# `h2` installs the .rpm and joins h1. Needs root.
#
#   tests/package.sh [DIRECTORY-OF-PROGRAMS]    # default: a dist build
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] || { echo "SKIPPED: installing the packages needs root" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh

# The functions below run on the machines. /srv/1 and /srv/2 hold the packages of two releases.

# `holds NAME TEXT` succeeds if the newest version of a segment is that text.
holds() {
    cairn load "$1" --out /srv/loaded --force && [ "$(cat /srv/loaded)" = "$2" ]
}

pid_of() {
    systemctl --quiet is-active "$1" && systemctl show --value --property MainPID "$1"
}

# Prints everything that an update must keep.
fingerprint() {
    pid_of cairnd
    md5sum /etc/cairn/cairnd.toml /var/lib/cairn/{node.toml,keyring,operator.key,application.key}
    stat -c '%n %a %U %G' /var/lib/cairn /var/lib/cairn/spool
}

install_packages() {
    apt-get install -y --no-install-recommends "$@"
}

# Debian's rpm has an empty database, so it would miss every dependency.
install_rpm() {
    rpm --upgrade --nodeps "$1"
}

deb_installs_without_systemd() {
    install_packages ./1/*.deb
    exits 1 command -v systemctl
    [ "$(id -gn cairn) $(id -gn cairn-run)" = "cairn cairn" ]
    [ "$(stat -c '%a %U %G' /var/lib/cairn)" = "750 cairn cairn" ]
    cairnd config check | grep /etc/cairn/cairnd.toml
    exits 4 cairnd up |& grep cairn-setup
    grep 'Apache License' /usr/share/doc/cairn/copyright
    grep -F '](takeover.svg)' /usr/share/doc/cairn/README.md
    test -s /usr/share/doc/cairn/takeover.svg
    exits 1 cairn-setup init |& grep 'systemd is not running'
}

manuals_completions_and_pacemaker_agent_work() {
    install_packages man-db bash-completion zsh fish libxml2-utils
    for page in cairn cairn-run cairnd cairnd-join cairn-setup; do
        man "$page" | grep SYNOPSIS
    done
    for program in cairn cairnd; do
        bash -c ". /usr/share/bash-completion/bash_completion; _completion_loader $program
            COMP_WORDS=($program compl) COMP_CWORD=1; _$program $program compl $program; echo \$COMPREPLY" | grep -x completions
        zsh -c "autoload compinit; compinit -D; autoload +X \$_comps[$program]; functions _$program" | grep completions
        fish -c "complete --do-complete '$program compl'" | grep ^completions
    done
    /usr/lib/ocf/resource.d/cairn/cairn meta-data | xmllint --xpath '/resource-agent[@name="cairn"]/@name' -
}

two_commands_start_a_node() {
    install_packages ./1/*.deb
    # The first boot of a machine image applies the presets.
    systemctl preset cairnd
    exits 1 systemctl is-enabled cairnd
    exits 3 systemctl is-active cairnd
    cairn-setup init | tee said
    exits 1 grep 'cairnd start' said
    cairn node show h1
    [ -z "$(systemd-analyze verify --man=no cairnd.service cairn-run@app.service 2>&1)" ]
}

root_and_the_group_save_and_load_but_others_cannot() {
    echo one > state
    cairn save by/root state --replicas 0
    holds by/root one
    useradd --create-home --groups cairn member
    runuser --login member -c 'cairn load by/root --out state && echo two >> state && cairn save by/member state --replicas 0'
    holds by/member $'one\ntwo'
    runuser -u member -- cairn --endpoint unix:/var/lib/cairn/cairnd.sock show by/member
    exits 8 runuser -u member -- cairn node invite
    useradd stranger
    exits 8 runuser -u stranger -- cairn ls
    exits 8 runuser -u stranger -- cairn-setup join
}

application_runs_in_its_sandbox_and_reload_saves() {
    install -d -m 0777 /srv/public
    install /dev/stdin /usr/local/bin/starts <<'END'
#!/bin/sh
touch /srv/public/escaped
echo $$ > pid
echo "$(cat "$CAIRN_STATE")x" > next
mv next "$CAIRN_STATE"
exec sleep infinity
END
    install -D -m 0644 /dev/stdin /etc/cairn/run/app/starts.env <<'END'
CAIRN_RUN_COMMAND=/usr/local/bin/starts
CAIRN_RUN_OPTIONS=--replicas 0 --every never --lease 1m
END
    systemctl enable --now "$(systemd-escape --template=cairn-run@.service app/starts)"
    eventually grep x /var/lib/cairn-run/app-starts/state
    systemctl reload cairn-run@app-starts
    eventually holds app/starts x
    [ ! -e /srv/public/escaped ]
}

# `has_whole_cut NAME` succeeds if the newest version is a cut in which the two logs differ by at most their last line.
has_whole_cut() {
    cairn show "$1" | grep cut-after && cairn load "$1" --out /srv/cut --force || return
    local first second
    first=$(wc -l < /srv/cut/first) second=$(wc -l < /srv/cut/second)
    ((second > 0 && first >= second && first <= second + 1))
}

open_files_are_cut_in_the_sandbox() {
    install /dev/stdin /usr/local/bin/logs <<'END'
#!/bin/sh
exec 3>> "$CAIRN_STATE/first" 4>> "$CAIRN_STATE/second"
setsid sh -c 'while :; do echo >&3; sleep 0.01; echo >&4; done' &
trap 'kill $!; wait; exit 0' TERM
wait
END
    install -D -m 0644 /dev/stdin /etc/cairn/run/app/logs.env <<'END'
CAIRN_RUN_COMMAND=/usr/local/bin/logs
CAIRN_RUN_STATE=/var/lib/cairn-run/app-logs/state/
CAIRN_RUN_OPTIONS=--replicas 0 --every 200ms --lease 1m
END
    systemctl start cairn-run@app-logs
    eventually has_whole_cut app/logs
    systemctl stop cairn-run@app-logs
    exits 1 systemctl is-failed cairn-run@app-logs
}

state_is_mounted_on_the_host() {
    systemctl start cairn-run@app-mounted
    eventually grep 'app-mounted/state fuse.cairn' /proc/mounts
    eventually has_whole_cut app/mounted
    systemctl stop cairn-run@app-mounted
    exits 1 systemctl is-failed cairn-run@app-mounted
    exits 1 grep fuse.cairn /proc/mounts
}

state_with_another_path_in_the_unit_is_mounted_on_the_host() {
    install -d -o cairn-run /srv/bound
    sed 's|STATE=.*|STATE=/mnt/state/|' /etc/cairn/run/app/mounted.env > /etc/cairn/run/app/bound.env
    install -D -m 0644 /dev/stdin /etc/systemd/system/cairn-run@app-bound.service.d/bind.conf \
        <<< $'[Service]\nBindPaths=/srv/bound:/mnt'
    systemctl daemon-reload
    systemctl start cairn-run@app-bound
    eventually has_whole_cut app/bound
    grep '/srv/bound/state fuse.cairn' /proc/mounts
    systemctl stop cairn-run@app-bound
    exits 1 systemctl is-failed cairn-run@app-bound
    exits 1 grep fuse.cairn /proc/mounts
    rm -r /etc/systemd/system/cairn-run@app-bound.service.d
}

host_sees_the_mount_with_and_without_the_drop_in() {
    [ -c /dev/fuse ] || mknod -m 0666 /dev/fuse c 10 229
    sed 's/app-logs/app-mounted/; s/--replicas/--capture mount &/' /etc/cairn/run/app/logs.env > /etc/cairn/run/app/mounted.env
    state_is_mounted_on_the_host
    state_with_another_path_in_the_unit_is_mounted_on_the_host
    install -D -m 0644 -t /etc/systemd/system/cairn-run@app-mounted.service.d /usr/share/cairn/mount.conf
    systemctl daemon-reload
    state_is_mounted_on_the_host
}

drop_in_mounts_a_state_that_only_the_unit_sees() {
    sed -i 's|STATE=.*|STATE=/mnt/state/|' /etc/cairn/run/app/mounted.env
    echo TemporaryFileSystem=/mnt:mode=1777 >> /etc/systemd/system/cairn-run@app-mounted.service.d/mount.conf
    systemctl daemon-reload
    systemctl start cairn-run@app-mounted
    eventually grep fuse.cairn "/proc/$(pid_of cairn-run@app-mounted)/mounts"
    eventually journalctl --grep 'may not see the mount.*no path on the host'
    systemctl stop cairn-run@app-mounted
    exits 1 systemctl is-failed cairn-run@app-mounted
    rm -r /etc/systemd/system/cairn-run@app-mounted.service.d
}

deb_update_keeps_everything_and_restarts_nothing() {
    sed -i 's/^#zone = .*/zone = "edited"/' /etc/cairn/cairnd.toml
    { fingerprint; pid_of cairn-run@app-starts; } > before
    install_packages ./2/*.deb | grep 'systemctl restart cairnd'
    dpkg-query --show cairn | grep -e '-2$'
    { fingerprint; pid_of cairn-run@app-starts; } | diff before -
    holds by/root one

    # The agent can still restart its application, although its own program was replaced.
    kill "$(cat /var/lib/cairn-run/app-starts/pid)"
    eventually grep xx /var/lib/cairn-run/app-starts/state
    systemctl reload cairn-run@app-starts
    eventually holds app/starts xx
}

# Ubuntu runs needrestart in this mode after each update. The node and the agent still run their former programs.
needrestart_restarts_nothing() {
    NEEDRESTART_SUSPEND=1 install_packages needrestart
    { pid_of cairnd; pid_of cairn-run@app-starts; } > before
    needrestart -l -r a |& tee said
    grep -A 9 'being deferred' said | grep cairnd.service
    { pid_of cairnd; pid_of cairn-run@app-starts; } | diff before -
    dpkg --remove needrestart
}

units_start_at_boot() {
    eventually grep xxx /var/lib/cairn-run/app-starts/state
    cairn node show h1 | grep edited
}

missing_disk_creates_no_second_cluster() {
    systemctl stop cairn-run@app-starts cairnd
    mount -t tmpfs empty /var/lib/cairn
    exits 1 systemctl start cairnd
    exits 4 cairn-setup init
    [ -z "$(ls -A /var/lib/cairn)" ]
    systemctl stop cairnd
    umount /var/lib/cairn
    systemctl start cairnd cairn-run@app-starts
    eventually grep xxxx /var/lib/cairn-run/app-starts/state
}

node_opens_to_other_machines() {
    sed -i -E 's/^#(advertise = )""/\1"10.78.0.1"/; s/^#((rpc|data) = ")127.0.0.1/\10.0.0.0/' /etc/cairn/cairnd.toml
    systemctl restart cairnd
    eventually sh -c 'cairn node show h1 | grep 10.78.0.1:7420'
    cairn node invite | grep -o 'cairn-join:.*' > token
}

both_packages_require_the_glibc_that_the_programs_use() {
    # ldd lists the versions that a program needs, and then those that its libraries need.
    ldd -v /usr/bin/cairn /usr/bin/cairnd | awk '/^\t\/.*:$/ { own = /cairn/ } own' > versions
    glibc=$(grep -oP 'GLIBC_\K[0-9.]+' versions | sort -V | tail -n 1)
    rpm --query --requires cairn | grep -F "(GLIBC_$glibc)"
    dpkg-deb --field 1/*.deb Depends | grep -F "libc6 (>= $glibc)"
}

rpm_installs_and_a_refused_setup_changes_nothing() {
    install_rpm 1/*.rpm
    cp /etc/cairn/cairnd.toml before
    exits 2 cairn-setup
    exits 2 cairn-setup init --token "$1"
    exits 2 cairn-setup join
    exits 2 cairn-setup join --seed 127.0.0.1
    exits 8 cairn-setup join --token wrong --advertise 10.78.0.2
    exits 4 cairn-setup join --token "$1" --advertise 10.78.0.2 --name h1
    exits 78 cairn-setup init --name 'not|a name'
    cmp before /etc/cairn/cairnd.toml
    exits 1 systemctl is-enabled cairnd
    [ ! -e /var/lib/cairn/node.toml ]
}

second_machine_joins_on_a_new_disk() {
    mount -t tmpfs -o mode=0755 disk /var/lib/cairn
    # The directory must be private before the first file is written, and not only once the service starts.
    exits 8 cairn-setup join --token wrong --advertise 10.78.0.2
    [ "$(stat -c '%a %U %G' /var/lib/cairn)" = "750 cairn cairn" ]
    cairn-setup join --token "$1" --name second
    grep -x 'advertise = "10.78.0.2"' /etc/cairn/cairnd.toml
    # A join is safe to repeat.
    cairn-setup join --token "$1" --advertise 10.78.0.2 --name second
    eventually holds by/root one
    cairn save by/second /srv/loaded --replicas 1 | grep 'replicas *h1'
}

rpm_update_keeps_everything_and_removal_keeps_the_data() {
    fingerprint > before
    install_rpm 2/*.rpm
    rpm --query cairn | grep -F -e -2.
    fingerprint | diff before -
    systemctl is-enabled cairnd
    rpm --erase cairn
    nothing_but_the_data_is_left
    grep second /etc/cairn/cairnd.toml
}

nothing_but_the_data_is_left() {
    [ ! -e /usr/bin/cairnd ]
    [ -z "$(systemctl list-units --state=active --no-legend 'cairn*')" ]
    [ -z "$(find /etc/systemd -name 'cairn*')" ]
    [ "$(stat -c %U /var/lib/cairn/node.toml)" = cairn ]
}

deb_removal_and_purge_keep_the_data() {
    cp /etc/cairn/cairnd.toml before
    apt-get remove -y cairn
    nothing_but_the_data_is_left
    cmp before /etc/cairn/cairnd.toml
    apt-get purge -y cairn
    nothing_but_the_data_is_left
    [ ! -e /etc/cairn/cairnd.toml ]
}

# The node runs on the data that the purge has left.
deb_takes_over_an_installation_by_hand() {
    dpkg-deb --extract 1/*.deb files
    install files/usr/bin/* /usr/bin/
    install -m 0644 files/usr/lib/systemd/system/* /etc/systemd/system/
    install -m 0644 before /etc/cairn/cairnd.toml
    systemctl daemon-reload
    systemctl enable --now cairnd
    fingerprint > before
    install_packages ./2/*.deb | grep 'cairnd.service overrides'
    fingerprint | diff before -
    holds by/member $'one\ntwo'
    # The removal stopped the application first, so its last start was saved.
    holds app/starts xxxx
}

debian_create plain
for release in 1 2; do
    debian_packages "$debian/plain/srv/$release" ${programs:+--programs "$programs"} --release $release
done
debian_copy plain h1
check h1 install_packages systemd fuse3
debian_copy h1 h2
check h2 install_packages rpm
check h1 install_packages --download-only needrestart
debian_connect h1 h2

check plain deb_installs_without_systemd
check plain manuals_completions_and_pacemaker_agent_work

debian_boot h1
check h1 two_commands_start_a_node
check h1 root_and_the_group_save_and_load_but_others_cannot
check h1 application_runs_in_its_sandbox_and_reload_saves
check h1 open_files_are_cut_in_the_sandbox
if [ -c /dev/fuse ]; then
    check h1 host_sees_the_mount_with_and_without_the_drop_in
    check h1 drop_in_mounts_a_state_that_only_the_unit_sees
else
    echo "SKIPPED: a mount needs /dev/fuse"
fi
check h1 deb_update_keeps_everything_and_restarts_nothing
check h1 needrestart_restarts_nothing
debian_kill h1
debian_boot h1
check h1 units_start_at_boot
check h1 missing_disk_creates_no_second_cluster
check h1 node_opens_to_other_machines

token=$(cat "$debian/h1/srv/token")
debian_boot h2
check h2 rpm_installs_and_a_refused_setup_changes_nothing "$token"
check h2 both_packages_require_the_glibc_that_the_programs_use
check h2 second_machine_joins_on_a_new_disk "$token"
check h2 rpm_update_keeps_everything_and_removal_keeps_the_data

check h1 deb_removal_and_purge_keep_the_data
check h1 deb_takes_over_an_installation_by_hand
