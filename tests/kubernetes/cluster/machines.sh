# A machine, "control" or "host-N", is a set of namespaces with a cgroup. Killing its first process ends all the others,
# and with them its mounts and network devices.

node_numbers() { seq "$(cat "$conf/nodes" 2> /dev/null || echo 0)"; }
start_time() { sed 's/.*) //' "/proc/$1/stat" 2> /dev/null | cut -d' ' -f20; }
pid_of() { cut -d' ' -f1 "$state/$1.pid"; }

# The start time tells the machine's process from a later one with the same id.
running() {
    local pid started
    [ -e "$state/$1.pid" ] && read -r pid started < "$state/$1.pid" && [ "$(start_time "$pid")" = "$started" ]
}
stopped() { ! running "$1"; }

has_own_mounts() { [ "$1" != control ] && ! is_guest "$1"; }

on_control() { nsenter --target "$(pid_of control)" --net "$@"; }

on_node() {
    local name=host-$1
    if is_guest "$name"; then on_guest "$@"; return; fi
    shift
    (
        join_cgroups "$name"
        exec nsenter --target "$(pid_of "$name")" --all env -i PATH="$NODE_PATH" HOME=/root TERM="${TERM:-dumb}" "$@"
    )
}

hierarchies_of() {
    if [[ $1 == $UNIFIED_HOSTS ]]; then echo "${CONTROLLERS[@]/freezer/unified}"; else echo "${CONTROLLERS[@]}"; fi
}

make_cgroups() {
    local controller parent group
    for controller in $(hierarchies_of "$1"); do
        parent=/sys/fs/cgroup/$controller$(awk -F: -v c="${controller#unified}" '$2 == c { print $3 }' /proc/self/cgroup)
        group=${parent%/}/kube-lab-$(checksum "$dir")-$1
        mkdir -p "$group"
        echo "$group"
        # By default, a whole machine would get as much of a busy processor as a single thread outside the lab.
        [ "$controller" != cpu ] || echo 2048 > "$group/cpu.shares"
        if [ "$controller" = cpuset ]; then
            cat "$parent/cpuset.cpus" > "$group/cpuset.cpus"
            cat "$parent/cpuset.mems" > "$group/cpuset.mems"
        fi
    done > "$state/$1.cgroups"
}

join_cgroups() {
    local group
    while read -r group; do echo "$BASHPID" > "$group/cgroup.procs"; done < "$state/$1.cgroups"
}

remove_cgroups() {
    local group
    while read -r group; do
        [ ! -d "$group" ] || find "$group" -depth -type d -delete || return 1
    done < "$state/$1.cgroups"
    rm "$state/$1.cgroups"
}

# boot MACHINE ARGUMENTS...: runs `lab` as the first process of new namespaces.
boot() {
    local name=$1 parent pid namespaces=(--net --uts --ipc --cgroup --pid)
    shift
    # A mount namespace keeps all mounts of the host in use. Nodes detach them, and the control plane and QEMU need none.
    if has_own_mounts "$name"; then namespaces+=(--mount-proc); fi
    halt "$name"
    make_cgroups "$name"
    (
        join_cgroups "$name"
        exec setsid env -i PATH="$SYSTEM_PATH" unshare "${namespaces[@]}" --fork --kill-child bash "$here/lab" "$@"
    ) < /dev/null >> "$state/log/$name.log" 2>&1 &
    parent=$!
    disown
    await 60 "$name to boot" pgrep -P "$parent"
    pid=$(pgrep -P "$parent")
    echo "$pid $(start_time "$pid")" > "$state/$name.pid"
}

# Prints the connection numbers of the FUSE mounts that a node has made. Until it has booted, it may see the host's.
fuse_connections() {
    local process
    process=/proc/$(pid_of "$1")
    has_own_mounts "$1" && [ -e "$process/root/run/booted" ] || return 0
    awk '$5 ~ "^/var/" && / - fuse[. ]/ { sub(/.*:/, "", $3); print $3 }' "$process/mountinfo" | sort -u
}

# kill_and_abort PID CONNECTION...: a process that waits for a FUSE reply dies only when its connection ends. The
# control files are opened before the kill, because afterwards a number may belong to somebody else's mount.
kill_and_abort() {
    local connection file files=()
    if [ $# -gt 1 ]; then mountpoint -q /sys/fs/fuse/connections || mount -t fusectl fusectl /sys/fs/fuse/connections; fi
    for connection in "${@:2}"; do
        exec {file}> "/sys/fs/fuse/connections/$connection/abort" && files+=("$file")
    done
    kill -KILL "$1"
    for file in "${files[@]}"; do echo 1 >&"$file" || true; done
}

# In cgroup v1, a frozen process dies only when it is thawed.
stopped_after_thaw() {
    local file
    for file in $(find "$(grep -E '/(freezer|unified)/' "$state/$1.cgroups")" -name freezer.state); do echo THAWED > "$file" || true; done
    stopped "$1"
}

halt() {
    local connections
    if running "$1"; then
        mapfile -t connections < <(fuse_connections "$1")
        unshare --mount bash -c "$(declare -f kill_and_abort); kill_and_abort $(pid_of "$1") ${connections[*]}"
        await 120 "$1 to stop" stopped_after_thaw "$1"
    fi
    rm -f "$state/$1.pid"
    [ ! -e "$state/$1.cgroups" ] || await 60 "the cgroups of $1 to empty" remove_cgroups "$1"
}

# daemon LOG COMMAND...: keeps a program running, as an init system would.
daemon() {
    local log=$1
    shift
    while :; do "$@" || true; sleep 2; done >> "$log" 2>&1 &
}
