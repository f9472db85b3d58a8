# Claims and pods that ask for something wrong or unusual.

# await_reservation CLAIM HOST: waits until that host refuses the claim's pods.
await_reservation() { await "host-$2 has the label of $1" matches "$(field "pvc/$1" .metadata.uid)" field "node/host-$2" .metadata.labels; }

case_two_pods_on_one_claim() {
    use_chart
    start_app first 1 'every: never'
    write_note first shared
    # ReadWriteOnce admits further pods on the same host.
    schedule_only_on 1
    app near first
    expect_note near shared
    schedule_only_on 2
    await_reservation first 2
    app far first
    await_event Pod/far-0 FailedScheduling 'node affinity'
    stop_app first
    write_note near last
    quietly not is_ready far-0
    stop_app near
    expect_note far last
}

# pod_of_shared_claim PREFERRED-HOST RESTART-POLICY SCRIPT: prints a template.
pod_of_shared_claim() {
    echo "{metadata: {labels: {test: $2}}, spec: {restartPolicy: $2," \
        "securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}," \
        "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference:" \
        "{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [host-$1]}]}}]}}," \
        "containers: [{name: app, image: 'lab.invalid/postgres:1', command: [sh, -c, '$3']," \
        "securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}," \
        "volumeMounts: [{name: data, mountPath: /data}]}], volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}]}}"
}

# Each further pod prefers a host that does not have the volume.
case_rolling_update_and_backup_job() {
    local host
    use_chart
    claim shared cairn
    for host in 1 2; do
        apply <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {test: web}}
spec:
  selector: {matchLabels: {test: Always}}
  template: $(pod_of_shared_claim $host Always "echo $host >> /data/runs; trap exit INT; while sleep 0.5; do :; done")
END
        quietly k rollout status deployment/web --timeout "${WAIT_SECONDS}s"
        await_reservation shared 2
        await_reservation shared 3
    done
    apply <<END
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup}
spec: {schedule: '@yearly', jobTemplate: {spec: {backoffLimit: 0, template: $(pod_of_shared_claim 3 Never 'xargs < /data/runs')}}}
END
    quietly k create job backup --from cronjob/backup
    quietly k wait job/backup --for condition=Complete --timeout "${WAIT_SECONDS}s"
    expect "the backup" "$(k logs job/backup)" '1 2'
}

case_mount_options_of_a_class() {
    use_chart
    options='noexec, noatime' start_app app 1 ''
    quietly matches noexec.*noatime in_app app 'grep " /data " /proc/mounts'
}

case_excluded_entries_stay_on_their_host() {
    use_chart
    start_app app 1 'every: 1s, exclude: cache/'
    quietly in_app app 'mkdir -p /data/cache && touch /data/cache/entry'
    write_note app saved
    await_save app
    stop_app app
    schedule_only_on 1
    app app app
    expect "the cache on host-1" "$(in_app app 'find /data -name entry | wc -l')" 1
    move_app app 2
    expect_note app saved
    expect "the cache on host-2" "$(in_app app 'find /data -name entry | wc -l')" 0
}

case_pin_outlives_its_namespace() {
    local name volume
    use_chart
    start_app app 1 'every: 1s'
    write_note app precious
    await_save app
    name=$(name_of app) volume=$(volume_of app)
    stop_app app
    quietly cairn pin "$name" --version "$(segment "$name" .head)"
    quietly kubectl delete namespace "$namespace"
    namespace=default await_event "PersistentVolume/$volume" VolumePinned "cairn rm $name"
    expect "the note" "$(in_driver 1 sh -c "cairn load $name --out - 2> /dev/null | grep -ao precious")" precious
    quietly cairn rm "$name" --yes
    await "the volume is deleted" is_gone "pv/$volume"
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

# Each volume has its own guard, and both freeze the same pod. Host 1 has the freezer of cgroup v1, and host 2 of v2.
case_pod_with_two_claims() {
    local host volume
    use_chart
    class app 'every: 1s'
    for volume in app second; do claim $volume app; done
    quietly kubectl cordon "${HOSTS[@]/#/host-}"
    app app app
    quietly k patch statefulset app --patch 'spec: {template: {spec: {
        volumes: [{name: second, persistentVolumeClaim: {claimName: second}}],
        containers: [{name: app, volumeMounts: [{name: second, mountPath: /second}],
            command: [sh, -c, "trap exit INT; exec >> /data/log 3>> /second/log; while :; do date; date >&3; sleep 0.1; done"]}]}}}'
    await "the set is updated" prints 2 field statefulset/app .status.observedGeneration
    eventually quietly k delete pod app-0
    schedule_only_on 1
    for host in 1 2; do
        [ $host = 1 ] || move_app app $host
        await "the pod runs" is_ready app-0
        for volume in app second app second; do await_save $volume; done
        expect "volumes with a pause on host-$host" \
            "$(cairn apps | jq "[.apps[] | select((.name | contains(\"/$namespace/\")) and .pause_ms != null)] | length")" 2
    done
}
