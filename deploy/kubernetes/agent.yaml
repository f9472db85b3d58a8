# The application from workload.yaml under the failover agent. One process claims the name under a lease, restores the
# state, starts the application, saves, renews the lease, and stops the application before the lease expires. One of
# the two pods runs the application. The other is a standby: it keeps the state on its own disk and takes over when
# the lease expires.
#
# The agent starts the application, so the application's image must contain `cairn`:
#
#   COPY --from=example.com/cairn:0.5.0 /usr/bin/cairn /usr/local/bin/
apiVersion: v1
kind: ConfigMap
metadata:
  name: agent
  namespace: apps
  labels:
    app.kubernetes.io/name: agent
data:
  # With exec, the agent receives signals from Kubernetes directly. The trailing slash makes the state a directory.
  # The lease is renewed through this host's node, which may be down for half of the lease duration. With a shorter
  # lease, every restart of that node would move the application. A longer lease delays takeovers.
  run.sh: |
    exec cairn run "$NAME" --state "$STATE/" --standby --lease 30s --every 10s --keep 3 \
        --grace 10s -- /bin/sh /scripts/counter.sh

  counter.sh: |
    set -eu
    trap 'exit 0' TERM
    while :; do
        count=$(cat "$CAIRN_STATE/count" 2> /dev/null || echo 0)
        # Write outside the directory, then rename, so that a partial file is never saved.
        echo "$((count + 1))" > "$CAIRN_STATE.new"
        mv "$CAIRN_STATE.new" "$CAIRN_STATE/count"
        sleep 1 &
        wait "$!" || true
    done
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agent
  namespace: apps
  labels:
    app.kubernetes.io/name: agent
spec:
  replicas: 2
  # Replace one pod at a time, without surge: each pod needs its own host.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agent
  template:
    metadata:
      labels:
        app.kubernetes.io/name: agent
    spec:
      automountServiceAccountToken: false
      # Covers --grace and the final save.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        # See workload.yaml.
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
        # Run only on hosts with an executor, and never put both pods on one host.
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              namespaces: [cairn]
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cairn
                  app.kubernetes.io/component: executor
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: agent
      containers:
        # Without probes, both pods are ready. If the application serves requests, add a readinessProbe on its port.
        # The standby does not run the application, so it then receives no requests.
        - name: app
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /scripts/run.sh]
          env:
            - name: NAME
              value: apps/agent
            - name: STATE
              value: /state/data
            - name: CAIRN_ENDPOINTS
              value: unix:/var/lib/cairn/run/cairnd.sock
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          volumeMounts:
            - name: scripts
              mountPath: /scripts
              readOnly: true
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
      volumes:
        - name: scripts
          configMap:
            name: agent
        - name: state
          emptyDir:
            sizeLimit: 1Gi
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
---
# Draining hosts evicts only one of the two pods at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: agent
  namespace: apps
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: agent
