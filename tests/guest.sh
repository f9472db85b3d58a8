# Helper for checks that need a feature which the host's kernel lacks: boots a machine of tests/debian.sh on Debian's own
# kernel. QEMU emulates the processor, so KVM is not needed. The guest has no disk, no network device and no systemd.
# tests/kubernetes/guest builds a guest that has all three.
#
#   . tests/need.sh
#   . tests/debian.sh
#   . tests/guest.sh
#   guest_create g1 fuse3          # its files are in $debian/g1
#   guest_check g1 first second    # functions of the script
# shellcheck shell=bash disable=SC2154

[ "$(uname -m)" = x86_64 ] || { echo "SKIPPED: a guest needs an x86_64 host" >&2; exit 77; }
need qemu-system-x86_64 qemu-system-x86
need cpio cpio

# Longest run of a guest, in seconds.
guest_timeout=600
# The kernel modules that a guest loads, in the order of their dependencies.
guest_modules=(fuse)

# `guest_unpack_kernel NAME` unpacks the kernel's package beside a machine, in $debian/NAME.kernel.
guest_unpack_kernel() {
    local name=$1 package
    package=$(debian_run "$name" apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ { print $2 }')
    debian_run "$name" env -C /tmp apt-get download -qq "$package"
    dpkg --extract "$debian/$name"/tmp/linux-image-*.deb "$debian/$name.kernel"
}

# `guest_trim NAME` deletes a machine's downloads and documents.
guest_trim() {
    rm -rf "${debian:?}/$1"/{tmp/*,var/{lib,cache}/apt,usr/share/{doc,info,locale,man,zoneinfo}}
}

# `guest_create NAME [PACKAGE…]` works like debian_create, and unpacks the kernel beside the machine.
guest_create() {
    local name=$1 kernel=$debian/$1.kernel module
    debian_create "$@" busybox
    guest_unpack_kernel "$name"
    for module in "${guest_modules[@]}"; do
        install -Dt "$debian/$name/modules" "$(find "$kernel" -name "$module.ko*")"
    done
    # All files go into the initramfs, which an emulated processor unpacks slowly.
    guest_trim "$name"
}

# `guest_check NAME FUNCTION…` boots the guest, and runs the functions in it until one fails. The guest's changes are lost.
guest_check() {
    local root=$debian/$1
    printf '%s\n' '#!/bin/bash' "$(declare -p guest_modules; declare -f)" "guest_init ${*@Q}" > "$root/init"
    chmod +x "$root/init"
    (cd "$root" && find . | cpio --quiet --create --format=newc) > "$root.cpio"
    # The first serial port is the kernel's console, and the second carries the results.
    timeout --foreground $guest_timeout qemu-system-x86_64 -accel tcg -m 2G -nodefaults -nic none -display none -no-reboot \
        -kernel "$root.kernel"/boot/vmlinuz-* -initrd "$root.cpio" -append 'console=ttyS0 panic=-1' \
        -serial "file:$root.console" -serial stdio < /dev/null || echo "QEMU has exited with $?"
    if ! grep -q 'all checks have passed' "$root.console"; then
        tail -n 20 "$root.console"
        echo "FAILED $1"
        exit 1
    fi
}

# `guest_init NAME FUNCTION…` is the guest's process 1.
guest_init() {
    local module step
    set -e
    export HOME=/root PATH=/usr/sbin:/usr/bin LANG=C.UTF-8
    # stty waits until the port has sent all output.
    trap 'stty -F /dev/ttyS1 -opost; busybox reboot -f' EXIT
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    mount -t devtmpfs dev /dev
    ln -s /proc/self/fd /dev/fd
    ln -sf /proc/self/mounts /etc/mtab
    exec < /dev/null &> /dev/ttyS1
    stty -F /dev/ttyS1 -opost
    busybox ip link set lo up
    for module in "${guest_modules[@]}"; do busybox insmod "/modules/$module".ko*; done
    for step in "${@:2}"; do
        if ! bash -c "$(declare -f); set -euxo pipefail; cd /srv; $step" &> /run/check.log; then
            cat /run/check.log
            echo "FAILED $1: $step"
            exit 1
        fi
        printf 'ok %3d s  %s: %s\n' $SECONDS "$1" "$step"
    done
    echo 'all checks have passed' > /dev/kmsg
}
