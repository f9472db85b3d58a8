# Classes, claims, and a small application that keeps a file open.

# class NAME PARAMETERS-AS-YAML: the variable `options` has its mount options.
class() {
    apply <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $1, labels: {test: class}}
provisioner: $DRIVER
allowVolumeExpansion: true
mountOptions: [${options:-}]
parameters: {$2}
END
}

# claim NAME CLASS [ACCESS-MODE [FURTHER-FIELDS]]: the variable `size` has its request.
claim() {
    apply <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: "$2", accessModes: [${3:-ReadWriteOnce}], resources: {requests: {storage: ${size:-1Gi}}}, ${4:-}}
END
}

await_bound() { await "the claim $1 is bound" prints Bound field "pvc/$1" .status.phase; }
volume_of() { field "pvc/$1" .spec.volumeName; }

# Prints the name under which Cairn keeps a claim.
name_of() { field "pv/$(volume_of "$1")" .spec.csi.volumeHandle; }
segment() { cairn show "$1" | jq -er "$2"; }

# Waits for a version that has all earlier writes to a busy volume. The next version may have been cut already.
await_save() {
    local name head
    name=$(name_of "$1")
    head=$(eventually segment "$name" .head)
    await "$1 is saved" exceeds $((head + 1)) segment "$name" .head
}

# app NAME CLAIM: a StatefulSet whose pod, NAME-0, appends to a log in /data if it can. The variables `spec`,
# `security`, `mount` and `source` add fields to the pod, its security context, its volume mount and its volume.
app() {
    apply <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1, labels: {test: $1}}
spec:
  selector: {matchLabels: {test: $1}}
  template:
    metadata: {labels: {test: $1}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}, ${security:-}}
      ${spec:-}
      containers:
        - name: app
          image: lab.invalid/postgres:1
          command:
            - sh
            - -c
            - trap exit INT; trap 'echo terminated; exit' TERM;
              touch /data/log && exec >> /data/log; while :; do date; sleep 0.5; done
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /data, ${mount:-}}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: $2, ${source:-}}}]
END
}

# start_app NAME HOST PARAMETERS: a class, a claim and a running application, all of that name.
start_app() {
    class "$1" "$3"
    claim "$1" "$1"
    schedule_only_on "$2"
    app "$1" "$1"
    await "$1 runs" is_ready "$1-0"
    schedule_anywhere
}

stop_app() {
    quietly k delete statefulset "$1"
    await "$1 has stopped" is_gone "pod/$1-0"
}

# move_app NAME HOST: returns when the new pod is scheduled there.
move_app() {
    schedule_only_on "$2"
    quietly k delete pod "$1-0" --wait=false
    await "$1 is scheduled on host-$2" prints "$2" host_of "$1-0"
    schedule_anywhere
}

# Retries, because the pod may not run yet, or be frozen for a cut.
in_app() { eventually k exec "$1-0" -- sh -c "$2"; }
write_note() { quietly in_app "$1" "echo $2 > /data/note"; }

# expect_note APP TEXT: the first pod that runs must have the note.
expect_note() { expect "the note of $1" "$(in_app "$1" 'cat /data/note 2>&1; true')" "$2"; }
expect_no_note() { expect "notes of $1" "$(in_app "$1" 'find /data -name note | wc -l')" 0; }

uid_of() { field "pod/$1" .metadata.uid; }
is_replaced() { not prints "$2" uid_of "$1" && is_ready "$1"; }

# cgroup_of HOST UID: the freezer of a pod without resource requests, as this machine sees it.
cgroup_of() { echo "$(grep -E '/(freezer|unified)/' "$state/host-$1.cgroups")/kubepods/besteffort/pod$2"; }

# freeze CGROUP, is_thawed CGROUP
freeze() { if [ -e "$1/cgroup.freeze" ]; then echo 1 > "$1/cgroup.freeze"; else echo FROZEN > "$1/freezer.state"; fi; }
is_thawed() { grep -qsxE '0|THAWED' "$1"/{cgroup.freeze,freezer.state}; }

# runs HOST UID PROGRAM: asks the kernel, because the API knows nothing of an unplugged host.
runs() {
    local pid
    for pid in $(cat "$(cgroup_of "$1" "$2")"/*/cgroup.procs 2> /dev/null); do
        if grep -qsx "$3" "/proc/$pid/comm"; then return; fi
    done
    return 1
}
