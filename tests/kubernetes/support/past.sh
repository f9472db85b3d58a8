# The past of a cluster. With `--past SEED`, a case starts after an upgrade, a change of the leader and a reboot.

# Prints a number that depends only on the seed, the case and the argument.
draw() { cksum <<< "$past $current_case $1" | cut -d' ' -f1; }

live_past() {
    local event
    [ -n "$past" ] || return 0
    for event in $(for event in upgrade leader reboot; do echo "$(draw $event) $event"; done | sort -n | cut -d' ' -f2); do
        "past_$event"
    done
}

past_upgrade() {
    helm_upgrade --set "image=$(other_image)"
    figure past "an upgrade"
}

past_leader() {
    [ ${#HOSTS[@]} != 1 ] || return 0
    change_leader
    figure past "host-$(eventually leader) begins to lead"
}

past_reboot() {
    local host=${HOSTS[$(draw host) % ${#HOSTS[@]}]} before namespace=$SYSTEM
    before=$(containers_of "$(driver_on "$host")")
    lab kill-node "$host"
    lab start-node "$host"
    await "the driver of host-$host has restarted" has_restarted "$host" "$before"
    await_chart
    figure past "a reboot of host-$host"
}

# has_restarted HOST CONTAINERS-BEFORE
has_restarted() { matches running containers_of "$(driver_on "$1")" && not prints "$2" containers_of "$(driver_on "$1")"; }
