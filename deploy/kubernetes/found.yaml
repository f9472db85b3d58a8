# Creates the cluster by running `cairnd init` in the data directory of executor-0. Apply it once, by hand. The
# StatefulSet does not do this itself, because an executor-0 that restarts with an empty disk would create a second,
# empty cluster. Keep the completed job, so that applying all files does not run it again.
apiVersion: batch/v1
kind: Job
metadata:
  name: found
  namespace: cairn
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: found
spec:
  backoffLimit: 3
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cairn
        app.kubernetes.io/component: found
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Same as for the executors.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seLinuxOptions:
          level: "s0:c742,c743"
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: found
          image: example.com/cairn:0.5.0
          command: [/bin/sh, /etc/cairn/found.sh]
          env:
            - name: SEEDS
              value: executor-0.cairn.svc:7420,executor-1.cairn.svc:7420,executor-2.cairn.svc:7420
            - name: CAIRN_NODE_NAME
              value: executor-0
            - name: CAIRN_NODE_ADVERTISE
              value: executor-0.cairn.svc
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
            - name: config
              mountPath: /etc/cairn
              readOnly: true
            - name: data
              mountPath: /var/lib/cairn
            - name: secret
              mountPath: /etc/cairn-secret
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: cairn
        - name: secret
          secret:
            secretName: cairn
            # 0440. The file belongs to root and to fsGroup. cairnd refuses the default mode, 0644.
            defaultMode: 288
        # The claim created by the StatefulSet. Its volume schedules this pod on the host of executor-0.
        - name: data
          persistentVolumeClaim:
            claimName: data-executor-0
