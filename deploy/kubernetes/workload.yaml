# An application whose state is restored before it starts and saved by a sidecar. Replace this counter with your own.
#
#   restore (init container)   claims the name under a lease, loads the newest version, writes the epoch to a file
#   saver   (native sidecar)   periodically renews the lease and saves in that epoch; after the application has exited,
#                              saves once more and releases the name
#   app                        runs while the epoch file exists
#
# A pod that has lost the name is stopped only when its next save is rejected, so two instances may run for a while. If
# that is not acceptable, or you need a standby, use agent.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: counter
  namespace: apps
  labels:
    app.kubernetes.io/name: counter
data:
  # May run again after a failure or a host restart. The saved version always replaces the local state.
  restore.sh: |
    set -eu
    # PID 1 of a container receives only the signals for which it has a handler.
    trap 'exit 143' TERM
    while :; do
        code=0
        told=$(cairn -o json load "$NAME" --claim --lease "$LEASE" --out "$STATE" --force) || code=$?
        case $code in
            0) break ;;
            3)
                # The name does not exist, so this is the first start. Save an empty directory as version 1, then load
                # it as usual.
                mkdir -p "$STATE"
                code=0
                cairn save "$NAME" "$STATE" --if-version 0 || code=$?
                case $code in
                    0) ;;
                    # Either another pod saved first, which is fine, or a pod registered the name and lost its host
                    # before saving a version.
                    4) sleep 3; cairn claim "$NAME" || true ;;
                    *) exit "$code" ;;
                esac
                ;;
            # Another node holds the lease: the previous pod has not finished saving, or its host is lost.
            4) sleep 3 ;;
            # Any other error is not a first start. Starting with an empty state would lose the saved one.
            *) exit "$code" ;;
        esac
    done
    printf '%s\n' "$told" | sed -n 's/^ *"epoch": *\([0-9][0-9]*\).*/\1/p' > /own/epoch.new
    test -s /own/epoch.new
    mv /own/epoch.new /own/epoch

  saver.sh: |
    set -eu

    # Removing the epoch file stops the application and keeps it from restarting. Only a new pod restores the state.
    # If this pod did, two pods would take the name from each other forever.
    lost() {
        echo "the ownership is lost: delete this pod" >&2
        rm -f /own/epoch
        exit 1
    }

    renew() {
        code=0
        cairn renew "$NAME" --epoch "$epoch" > /dev/null || code=$?
        case $code in
            0) return 0 ;;
            3) lost ;;
            # The lease has expired because the quorum or the local node was unavailable. Claim the name again if the
            # epoch shows that no other node has owned it since.
            4) ;;
            *) return 1 ;;
        esac
        code=0
        # Every retry uses the same request id, because the reply may be lost.
        told=$(cairn -o json claim "$NAME" --lease "$LEASE" --if-epoch "$epoch" --request-id "$HOSTNAME-$epoch") || code=$?
        case $code in
            0)
                printf '%s\n' "$told" | sed -n 's/^ *"epoch": *\([0-9][0-9]*\).*/\1/p' > /own/epoch.new
                test -s /own/epoch.new || return 1
                mv /own/epoch.new /own/epoch
                epoch=$(cat /own/epoch)
                ;;
            3 | 4) lost ;;
            # The claim may have succeeded and only the reply was lost. Do not save until the outcome is known.
            *) return 1 ;;
        esac
    }

    save() {
        # The file is missing if an earlier run of this container lost ownership.
        epoch=$(cat /own/epoch) || exit 1
        renew || { echo "cannot confirm ownership of $NAME; will retry" >&2; return 1; }
        code=0
        cairn save "$NAME" "$STATE" --epoch "$epoch" --keep 3 "$@" || code=$?
        case $code in
            0) ;;
            # Another node has taken over, or the name was removed. This instance is stale.
            3 | 4) lost ;;
            # A file changed while it was read, too few nodes are up, or there is no quorum. The next save may
            # succeed.
            *) echo "save failed with exit code $code; will retry" >&2; return 1 ;;
        esac
    }

    # Kubernetes stops this container after the application, so the final save includes all of its writes. The next
    # pod waits for the release. The state is deleted with the pod, so accept a single copy if no other node takes
    # one, and keep trying until terminationGracePeriodSeconds is over.
    last() {
        until save || save --ack local; do sleep 1; done
        cairn release "$NAME" --epoch "$epoch" || true
        exit 0
    }

    trap last TERM
    while :; do
        # Sleep in the background: a signal interrupts `wait` immediately.
        sleep "$EVERY" &
        wait "$!" || true
        save || true
    done

  counter.sh: |
    set -eu
    test -e /own/epoch
    trap 'exit 0' TERM
    while :; do
        count=$(cat "$STATE/count" 2> /dev/null || echo 0)
        # Write outside the directory, then rename, so that a partial file is never saved.
        echo "$((count + 1))" > "$STATE.new"
        mv "$STATE.new" "$STATE/count"
        sleep 1 &
        wait "$!" || true
    done
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: counter
  namespace: apps
  labels:
    app.kubernetes.io/name: counter
spec:
  replicas: 1
  # An update stops the old pod first. When a pod is deleted or its host is drained, Kubernetes starts the new pod
  # immediately, and that pod waits for the lease.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: counter
  template:
    metadata:
      labels:
        app.kubernetes.io/name: counter
    spec:
      automountServiceAccountToken: false
      # Covers the application's shutdown and the final save.
      terminationGracePeriodSeconds: 60
      # Evict the pod from a lost host after 30 seconds instead of five minutes.
      tolerations:
        - key: node.kubernetes.io/unreachable
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 30
        - key: node.kubernetes.io/not-ready
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 30
      securityContext:
        runAsNonRoot: true
        # Run in the node's group but as a different user, so that the application cannot write to copies. A node
        # copies a file that belongs to another user. If the file belonged to its own user, it would keep that file
        # itself.
        runAsUser: 10002
        runAsGroup: 10002
        supplementalGroups: [10001]
        fsGroup: 10002
        # See executors.yaml.
        seLinuxOptions:
          level: "s0:c742,c743"
        seccompProfile:
          type: RuntimeDefault
      affinity:
        # Run only on hosts with an executor.
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              namespaces: [cairn]
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cairn
                  app.kubernetes.io/component: executor
        # Avoid the host of a pod that is still terminating. A lease excludes only other nodes, and both pods would
        # use the same node.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: counter
      initContainers:
        - name: restore
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /scripts/restore.sh]
          env: &cairn
            - name: NAME
              value: apps/counter
            - name: STATE
              value: /state/data
            # A third of the lease duration, so that two renewals may fail.
            - name: EVERY
              value: 10s
            - name: LEASE
              value: 30s
            - name: CAIRN_ENDPOINTS
              value: unix:/var/lib/cairn/run/cairnd.sock
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: &small
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          volumeMounts: &mounts
            - name: scripts
              mountPath: /scripts
              readOnly: true
            - name: own
              mountPath: /own
            - name: state
              mountPath: /state
            # Mount these at the same paths as in the node's pod: the node sends its own paths to clients.
            - name: run
              mountPath: /var/lib/cairn/run
              readOnly: true
            - name: spool
              mountPath: /var/lib/cairn/spool
            - name: segments
              mountPath: /var/lib/cairn/segments
              readOnly: true
        - name: saver
          image: example.com/cairn:0.5.0
          # Makes this container a sidecar, which runs until the application has exited. Requires Kubernetes 1.29 or
          # newer.
          restartPolicy: Always
          command: [/bin/sh, /scripts/saver.sh]
          env: *cairn
          securityContext: *locked
          resources: *small
          volumeMounts: *mounts
      containers:
        - name: app
          # Your image. It needs no knowledge of Cairn and has no access to the socket or the copies.
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /scripts/counter.sh]
          env:
            - name: STATE
              value: /state/data
          # Stops the application within seconds after the saver detects the loss of ownership.
          livenessProbe:
            exec:
              command: [test, -e, /own/epoch]
            periodSeconds: 2
            # Do not mistake a busy host for a loss of ownership.
            timeoutSeconds: 10
            failureThreshold: 1
            terminationGracePeriodSeconds: 5
          securityContext: *locked
          resources: *small
          volumeMounts:
            - name: scripts
              mountPath: /scripts
              readOnly: true
            - name: own
              mountPath: /own
              readOnly: true
            - name: state
              mountPath: /state
      volumes:
        - name: scripts
          configMap:
            name: counter
        - name: own
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
        - name: state
          emptyDir:
            sizeLimit: 1Gi
        # With type Directory, the node creates these directories. If the kubelet created them, only root could write
        # to them.
        - name: run
          hostPath:
            path: /var/lib/cairn/run
            type: Directory
        - name: spool
          hostPath:
            path: /var/lib/cairn/spool
            type: Directory
        - name: segments
          hostPath:
            path: /var/lib/cairn/segments
            type: Directory
