# By default, Cairn would queue with all other service accounts. A failover also needs the scheduler and the controller
# manager, so its requests get their priority.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: cairn
  labels: {{- include "cairn.labels" . | nindent 4 }}
spec:
  priorityLevelConfiguration: {name: workload-high}
  matchingPrecedence: 850
  distinguisherMethod: {type: ByNamespace}
  rules:
    - subjects:
        - {kind: ServiceAccount, serviceAccount: {name: cairn, namespace: {{ .Release.Namespace | quote }}}}
      resourceRules:
        - apiGroups: ["", coordination.k8s.io]
          resources: [leases, nodes, persistentvolumes, pods]
          verbs: ["*"]
          namespaces: ["*"]
          clusterScope: true
