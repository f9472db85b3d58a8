# An ordinary StatefulSet. NAME is also the name of its storage class.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: NAME, labels: {test: NAME}}
spec:
  selector: {matchLabels: {test: NAME}}
  template:
    metadata: {labels: {test: NAME}}
    spec:
      securityContext: {runAsNonRoot: true, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: postgres
          image: lab.invalid/postgres:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: NAME, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# Leads each host's client to the instance on that host, also while the host is unplugged.
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec:
  selector: {test: NAME}
  internalTrafficPolicy: Local
  publishNotReadyAddresses: true
  ports: [{port: 5432}]
