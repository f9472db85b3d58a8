#!/usr/bin/env bash
# Checks the hints of a mount that AppArmor refuses, and their remedies, on Debian's kernel in a guest. Needs root.
#
#   tests/apparmor.sh DIRECTORY-OF-PROGRAMS
set -euo pipefail
programs=$(realpath "${1:?name the directory of cairn and cairnd}")
cd "$(dirname "$0")/.."
[ "$EUID" = 0 ] || { echo "SKIPPED: a guest needs root" >&2; exit 77; }

. tests/need.sh
. tests/debian.sh
. tests/guest.sh
need strip binutils

# `as USER COMMAND…`
as() {
    setpriv --reuid "$1" --regid "$1" --init-groups --reset-env "${@:2}"
}

# `agent USER PROFILE STATE [FLAG…]` runs a program that records its user and the state's file system. The segment is
# named after the state's directory. The long lease allows for the emulated processor.
agent() {
    # shellcheck disable=SC2016
    as "$1" aa-exec --profile "$2" -- cairn run "$(basename "$3")" --capture mount --lease 1m --state "$3" "${@:4}" -- \
        sh -ec 'echo started; cd "$CAIRN_STATE"; echo "$(id -un) $(findmnt -no FSTYPE .)" > proof'
}

# `saved_through_a_mount NAME USER`
saved_through_a_mount() {
    cairn load "$1" --out "$1"
    [ "$(cat "$1/proof")" = "$2 fuse.cairn" ]
    exits 1 grep fuse.cairn /proc/mounts
}

# `refused PROFILE HINT COMMAND…` succeeds if that profile denies a mount, and the agent prints the hint and starts nothing.
refused() {
    dmesg --clear
    exits 1 "${@:3}" |& tee output
    grep "^hint: .*$2" output
    exits 1 grep -x started output
    eventually sh -c "dmesg | grep 'DENIED.*operation=.mount.*profile=.$1'"
}

node_starts_on_a_kernel_with_apparmor() {
    mount -t securityfs security /sys/kernel/security
    aa-enabled
    # The kernel would otherwise drop some reports of denials.
    echo 0 > /proc/sys/kernel/printk_ratelimit
    chmod 666 /dev/fuse
    useradd --create-home alice
    as alice cairnd dev --nodes 1 --storage-nodes 0 &> node.log &
    eventually grep -x ready node.log || { cat node.log; false; }
}

# Like Docker's default, this profile also holds for the programs that the agent starts.
profile_that_denies_mounts_names_apparmor_unconfined() {
    local user
    apparmor_parser --replace <<< 'profile container { file, capability, network, signal, ptrace, umount, audit deny mount, }'
    for user in root alice; do
        refused container apparmor=unconfined agent $user container /home/alice/$user/
        agent $user unconfined /home/alice/$user/
        saved_through_a_mount $user $user
    done
}

user_mounts_below_var_lib_without_a_profile() {
    install -d -o alice -g alice /var/lib/x /var/lib/y
    agent alice unconfined /var/lib/y/control/
    saved_through_a_mount control alice
}

# Ubuntu confines fusermount3 to such places since 25.04.
profile_of_fusermount_is_named() {
    cat > /etc/apparmor.d/fusermount3 <<'END'
profile fusermount3 /usr/bin/fusermount3 {
    file, capability, network, signal, umount,
    mount fstype=fuse.* -> /{home/*,mnt,media,tmp,run/user/*}/**,
}
END
    apparmor_parser --replace /etc/apparmor.d/fusermount3
    refused fusermount3 'AppArmor.*/etc/apparmor.d/fusermount3.*cairn service add' agent alice unconfined /var/lib/x/
    refused container apparmor=unconfined agent alice container /home/alice/confined/
}

user_mounts_at_an_allowed_place() {
    agent alice unconfined /home/alice/allowed/
    saved_through_a_mount allowed alice
}

# `cairn service add` installs such an agent.
root_mounts_for_the_user_at_the_refused_place() {
    agent root unconfined /var/lib/x/ --user alice
    saved_through_a_mount x alice
}

guest_create guest apparmor fuse3
for program in cairn cairnd; do strip -o "$debian/guest/usr/bin/$program" "$programs/$program"; done
guest_check guest \
    node_starts_on_a_kernel_with_apparmor \
    profile_that_denies_mounts_names_apparmor_unconfined \
    user_mounts_below_var_lib_without_a_profile \
    profile_of_fusermount_is_named \
    user_mounts_at_an_allowed_place \
    root_mounts_for_the_user_at_the_refused_place
