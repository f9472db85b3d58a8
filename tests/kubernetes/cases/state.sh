# A volume whose state is not saved yet, missing, or on a failed disk.

# As in the upgrade of a node pool, the host is gone as soon as the drain returns. The stopped agent delays the save.
case_drain_waits_for_the_last_save() {
    local uid agents draining
    use_chart
    start_app app 2 'every: never, lease: 5m'
    write_note app unsaved
    uid=$(uid_of app-0)
    agents=$(processes_of 2 "volume .*$namespace" | xargs)
    lab exec 2 bash -c "kill -STOP $agents"
    drain 2 &
    draining=$!
    await "the volume is unmounted" prints '' find "$state/host-2$HOST_DIR"/volumes/*"$namespace"*/pods -type f
    sleep 10
    expect "the drained pod" "$(uid_of app-0)" "$uid"
    lab exec 2 bash -c "kill -CONT $agents"
    wait $draining
    lab kill-node 2
    expect_note app unsaved
}

case_used_volume_does_not_start_empty() {
    use_chart
    start_app app 1 'every: never'
    write_note app removed
    stop_app app
    quietly cairn rm "$(name_of app)" --yes
    app app app
    await_claim_event app StateMissing "$DRIVER/used-"
    expect "the pod" "$(field pod/app-0 .status.phase)" Pending
    expect "names" "$(names_in_namespace)" 0
    quietly kubectl annotate pv "$(field pvc/app .spec.volumeName)" "$DRIVER/used-"
    expect_no_note app
}

# The host's directory moves to a file system of its own, which then shuts down. The kubelet's disk stays intact.
case_disk_fails() {
    local uid
    use_chart
    discard_installation
    lab kill-node 2
    truncate --size 8G "$state/host-2/disk"
    mkfs.xfs -q "$state/host-2/disk"
    cat > "$state/host-2/etc/rc.local" <<END
mv $HOST_DIR /former
mkdir $HOST_DIR
mount -o loop /disk $HOST_DIR
cp -a /former/. $HOST_DIR
END
    restore_hosts
    await_chart
    start_app app 2 'every: 1s'
    write_note app saved
    await_save app
    uid=$(uid_of app-0)
    # Without that mount, the shutdown would hit this machine's own file system.
    quietly matches '^/dev/loop[0-9]+$' lab exec 2 findmnt --first-only -no SOURCE --mountpoint $HOST_DIR ||
        fail "$HOST_DIR is not on its own disk"
    lab exec 2 xfs_io -x -c shutdown $HOST_DIR
    await_claim_event app DiskFailed 'replace the disk'
    await "the pod is replaced" is_replaced app-0 "$uid"
    not runs 2 "$uid" sh
    expect_note app saved
}

# A load would give the file another change time.
case_restarted_pod_reuses_its_files() {
    local class before
    use_chart
    start_app cuts 1 'every: never'
    start_app sync 1 'sync: "true"'
    for class in cuts sync; do
        write_note $class first
        before=$(in_app $class 'stat -c "%i %z" /data/note')
        stop_app $class
        schedule_only_on 1
        app $class $class
        expect "the file of $class" "$(in_app $class 'stat -c "%i %z" /data/note')" "$before"
        move_app $class 2
        write_note $class second
        move_app $class 1
        expect_note $class second
    done
    expect "files set aside" "$(find "$state"/host-*$HOST_DIR/volumes/*"$namespace"* -name 'data.replaced*')" ''
}

case_stopping_driver_saves_first() {
    use_chart
    start_app app 2 'every: never'
    write_note app unsaved
    quietly kubectl delete pod --namespace $SYSTEM "$(driver_on 2)"
    expect "the note" "$(in_driver 1 sh -c "cairn load $(name_of app) --out - 2> /dev/null | grep -ao unsaved")" unsaved
}
