# Nodes on the hosts that run applications. README.md explains why they are a StatefulSet on local disks.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: executor
  namespace: cairn
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: executor
spec:
  serviceName: nodes
  replicas: 3
  # Start all pods in parallel: the first one cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  # Update by hand, one node at a time (see README.md): check that the node can be stopped, delete its pod, and wait
  # for the new pod.
  updateStrategy:
    type: OnDelete
  # Never delete a data directory as a side effect.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
      app.kubernetes.io/component: executor
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cairn
        app.kubernetes.io/component: executor
    spec:
      automountServiceAccountToken: false
      # address.sh looks for the variables of the pod's own Service.
      enableServiceLinks: true
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Set the volume's group only once, while it is empty, so that the permissions of copies never change.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # With SELinux, each pod would get random categories, and applications could use neither the spool nor the socket.
        # All pods in these manifests therefore have the same level. Other hosts ignore it.
        seLinuxOptions:
          level: "s0:c742,c743"
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cairn
                  app.kubernetes.io/component: executor
      initContainers:
        - name: member
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /etc/cairn/member.sh]
          env: &env
            - name: SEEDS
              value: executor-0.cairn.svc:7420,executor-1.cairn.svc:7420,executor-2.cairn.svc:7420
            - name: CAIRN_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: CAIRN_NODE_ADVERTISE
              value: $(CAIRN_NODE_NAME).nodes.cairn.svc
            - name: CAIRN_NODE_ROLE
              value: executor
            # Copies are placed in different zones if there are enough. Here each host is a zone. If your hosts have
            # real zones, use those.
            - name: CAIRN_NODE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          securityContext: &locked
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
            - name: config
              mountPath: /etc/cairn
              readOnly: true
            - name: data
              mountPath: /var/lib/cairn
            - name: secret
              mountPath: /etc/cairn-secret
              readOnly: true
      containers:
        - name: cairnd
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /etc/cairn/start.sh]
          env: *env
          ports:
            - name: rpc
              containerPort: 7420
            - name: data
              containerPort: 7421
            - name: http
              containerPort: 7422
          # A node listens only after reading its log, and sometimes everything on its disk. A restart would repeat
          # that work, so allow an hour.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          # Checks only the process and the disk: a node without a quorum is not restarted.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # /readyz waits up to two seconds for a leader.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext: *locked
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            # No CPU limit: a throttled leader sends its heartbeats late and loses leadership. A million names need
            # about 900 MiB.
            limits:
              memory: 2Gi
          volumeMounts:
            - name: config
              mountPath: /etc/cairn
              readOnly: true
            - name: data
              mountPath: /var/lib/cairn
            # The node keeps links to its key files here, so that `kubectl exec … cairn` acts as an operator.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: config
          configMap:
            name: cairn
        - name: secret
          secret:
            secretName: cairn
            # 0440. The file belongs to root and to fsGroup. cairnd refuses the default mode, 0644.
            defaultMode: 288
            # A node that has joined starts without it.
            optional: true
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: cairn-local
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
---
# One Service for each pod: see address.sh in cluster.yaml. Add one for each further replica.
apiVersion: v1
kind: Service
metadata: {name: executor-0, namespace: cairn}
spec:
  selector: {statefulset.kubernetes.io/pod-name: executor-0}
  publishNotReadyAddresses: true
  ports: [{name: rpc, port: 7420}, {name: data, port: 7421}, {name: http, port: 7422}]
---
apiVersion: v1
kind: Service
metadata: {name: executor-1, namespace: cairn}
spec:
  selector: {statefulset.kubernetes.io/pod-name: executor-1}
  publishNotReadyAddresses: true
  ports: [{name: rpc, port: 7420}, {name: data, port: 7421}, {name: http, port: 7422}]
---
apiVersion: v1
kind: Service
metadata: {name: executor-2, namespace: cairn}
spec:
  selector: {statefulset.kubernetes.io/pod-name: executor-2}
  publishNotReadyAddresses: true
  ports: [{name: rpc, port: 7420}, {name: data, port: 7421}, {name: http, port: 7422}]
