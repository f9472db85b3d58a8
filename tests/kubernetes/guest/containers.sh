# Containers under `cairn service`, whose engines use the systemd driver. The agents use the chart's node on the guest.

ENGINES=(docker podman)

guest_cairn() { guest env "CAIRN_KEY=$HOST_DIR/node/operator.key" cairn --timeout 10m "$@"; }

install_agent() {
    strip -o "$state/cairn" "$programs/cairn"
    guest install /dev/stdin /usr/bin/cairn < "$state/cairn"
    guest systemctl set-environment "CAIRN_KEY=$HOST_DIR/node/operator.key"
}

# add_container ENGINE: the service $namespace/ENGINE, whose container keeps a log open.
add_container() {
    quietly guest sh -c "tar -C / -c bin/busybox | $1 import - localhost/busybox 2>&1"
    quietly guest_cairn service add "$namespace/$1" --state "/srv/$namespace/$1/" --capture pause --every 15s \
        --lease "$GUEST_LEASE" --pause-max "$GUEST_PAUSE_MAX" -- \
        "$1" run --name "$namespace" --network none --stop-signal KILL -v "/srv/$namespace/$1:/data" localhost/busybox \
        /bin/busybox sh -c 'exec >> /data/log; while :; do echo written; sleep 1; done'
}

# container_slice ENGINE: fails unless the container is a scope of systemd in Cairn's slice.
container_slice() {
    local pid slice
    pid=$(guest "$1" inspect --format '{{.State.Pid}}' "$namespace") &&
        slice=$(guest cat "/proc/$pid/cgroup" | grep -oP '^0::\K/cairn_\w+\.slice(?=/[^/]+\.scope)') &&
        echo "/sys/fs/cgroup$slice"
}

gate_of() { echo "/run/cairn-gates/$(basename "$1" .slice)"; }

case_containers_are_cut_and_fenced() {
    local engine
    local -A slices
    use_guest
    # The node keeps running, and the engines get the kubelet's share of the processor.
    guest systemctl stop kubelet
    # A starting engine must not starve the node.
    guest systemctl set-property --runtime system.slice CPUWeight=10
    install_agent
    for engine in "${ENGINES[@]}"; do
        add_container "$engine"
        slices[$engine]=$(eventually container_slice "$engine")
        guest test -e "$(gate_of "${slices[$engine]}")"
        await_pause "${slices[$engine]}"
        await "the log of $engine is saved" matches written saved_file "$namespace/$engine" log
    done

    # An agent freezes its container during an outage, and kills it when it finds another owner.
    lab cut-node "$GUEST"
    for engine in "${ENGINES[@]}"; do
        await "host-1 owns the state of $engine" cairn claim "$namespace/$engine" --lease 1h
        has_state "${slices[$engine]}" 'frozen 1' || fail "the container of $engine runs without a lease"
    done
    guest systemctl daemon-reload
    for engine in "${ENGINES[@]}"; do
        has_state "${slices[$engine]}" 'frozen 1' || fail "the reload has thawed the container of $engine"
    done
    lab heal-node "$GUEST"
    for engine in "${ENGINES[@]}"; do
        await "the container of $engine is killed" has_state "${slices[$engine]}" 'populated 0'
    done

    guest systemctl daemon-reload
    for engine in "${ENGINES[@]}"; do
        # An engine reports success for the start of a container that it believes to be running.
        await "$engine notices the fence" guest "$engine" stop --time 0 "$namespace"
        guest sh -c "! $engine start $namespace 2> /dev/null" || fail "$engine has started a second copy"
        guest test ! -e "$(gate_of "${slices[$engine]}")"
        expect_fenced "${slices[$engine]}"
        quietly guest_cairn service rm "$namespace/$engine"
    done
    guest systemctl stop docker.service 2> /dev/null
    guest systemctl set-property --runtime system.slice CPUWeight=
    guest systemctl start kubelet
}
