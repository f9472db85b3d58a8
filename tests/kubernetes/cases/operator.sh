# The command line on volumes, run in Cairn's pod as the manual shows it.

app_status() { in_driver 3 cairn -o json apps "${1%/*}/" | jq -r '.apps[] | "\(.state) \(.node) \(.alarms)"'; }

case_apps_history_and_rollback() {
    local name version uid
    use_chart
    start_app app 1 'every: 1s, keep: "500", keepDaily: "7"'
    name=$(name_of app)
    write_note app good
    await_save app
    version=$(in_driver 3 cairn -o json history "$name" | jq '[.versions[].version] | max')
    expect "the retention" "$(segment "$name" .retain.daily)" 7
    quietly in_driver 3 cairn retain "$name" --daily 30
    write_note app bad
    move_app app 2
    expect_note app bad
    await "the volume is listed without an alarm" prints 'running host-2 []' app_status "$name"
    uid=$(uid_of app-0)
    quietly in_driver 3 cairn rollback "$name" --version "$version"
    await_claim_event app Restarting 'rolled back'
    await "the pod is replaced" is_replaced app-0 "$uid"
    expect_note app good
    expect "the operator's retention" "$(segment "$name" .retain.daily)" 30
    quietly matches 'safety pin: rolled back' in_driver 3 cairn history "$name"
}

list_files() { in_driver 1 cairn load "$1" --out - | tar --list --verbose; }

case_static_volume() {
    local name
    use_chart
    name=imported/$namespace
    apply <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $namespace}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  csi: {driver: $DRIVER, volumeHandle: $name, volumeAttributes: {every: 1s}}
END
    claim app '' ReadWriteOnce "volumeName: $namespace"
    security='fsGroup: 2000' app app app
    # A mistyped name must not become an empty volume.
    await_event Pod/app-0 FailedMount volumeHandle
    install -D --owner 4242 /dev/stdin "$state/imported/note" <<< imported
    # The saving machine and the driver have different numbers for the user cairn.
    echo cairn:x:4242:4242::/:/bin/false > "$state/passwd"
    accounts=$state/passwd quietly cairn save "$name" "$state/imported"
    quietly matches ' cairn/.* note' list_files "$name"
    expect "the driver's number" "$(in_driver 1 id -u cairn)" 10001
    expect_note app imported
    expect "the owner" "$(in_app app 'stat -c %u /data/note')" 4242
    write_note app changed
    stop_app app
    quietly k delete pvc/app "pv/$namespace"
    await "the volume is released" segment "$name" '.lease == null'
    quietly cairn load "$name" --out "$state/imported" --force
    expect "the saved note" "$(cat "$state/imported/note")" changed
}
