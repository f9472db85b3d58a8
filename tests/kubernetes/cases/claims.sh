# Claims and pods that ask for something wrong or unusual.

case_two_pods_on_one_claim() {
    use_chart
    start_app first 1 'every: never'
    write_note first shared
    # ReadWriteOnce admits further pods on the same host.
    schedule_only_on 1
    app near first
    expect_note near shared
    schedule_only_on 2
    app far first
    await_claim_event first Waiting host-1
    stop_app first
    write_note near last
    quietly not is_ready far-0
    stop_app near
    expect_note far last
}

case_access_mode_not_offered() {
    use_chart
    claim many cairn ReadWriteMany
    claim block cairn ReadWriteOnce 'volumeMode: Block'
    claim single cairn ReadWriteOncePod
    await_claim_event many ProvisioningFailed ReadWriteOnce
    await_claim_event block ProvisioningFailed Filesystem
    app single single
    await "a pod runs with ReadWriteOncePod" is_ready single-0
    expect "the refused claims" "$(field pvc/many .status.phase) $(field pvc/block .status.phase)" 'Pending Pending'
}

case_wrong_class_parameters() {
    use_chart
    class wrong 'interval: 1s'
    claim app wrong
    await_claim_event app ProvisioningFailed 'interval.*every'
    quietly kubectl delete storageclass wrong
    class wrong 'every: 1s'
    await "the claim is bound" prints Bound field pvc/app .status.phase
}

names_in_namespace() { cairn ls "kubernetes/$namespace/" | jq '.segments | length'; }

case_claim_deleted_while_in_use() {
    local volume
    use_chart
    start_app app 1 'every: 1s'
    volume=$(field pvc/app .spec.volumeName)
    write_note app kept
    quietly k delete pvc app --wait=false
    await_claim_event app ClaimInUse Retain
    await_save app
    expect_note app kept
    expect "names" "$(names_in_namespace)" 1
    stop_app app
    await "the volume is deleted" is_gone "pv/$volume"
    expect "names" "$(names_in_namespace)" 0
}

case_fs_group_sub_path_and_read_only() {
    local capture
    use_chart
    for capture in pause mount; do
        security='fsGroup: 2000' mount='subPath: part' start_app $capture 1 "every: never, capture: $capture"
        write_note $capture inside
        stop_app $capture
        schedule_only_on 2
        source='readOnly: true' app $capture $capture
        expect "the note and its owner" \
            "$(in_app $capture 'echo $(cat /data/part/note; stat -c %u:%g /data/part/note)')" 'inside 1000:2000'
        quietly matches Read-only in_app $capture 'touch /data/part/note 2>&1; true'
    done
}
