apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
  {{- with (.Values.serviceAccount).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn
  labels: {{- include "cairn.labels" . | nindent 4 }}
rules:
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list, watch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [get, create, patch]}
  # The label of members, and the taint of failed hosts.
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
  # Failovers, and the restart of pods that were fenced or have lost their mount.
  - {apiGroups: [""], resources: [pods], verbs: [get, list, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [cairn-cluster], verbs: [get]}
  # Kubernetes cannot limit this verb to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn
  namespace: kube-node-lease
  labels: {{- include "cairn.labels" . | nindent 4 }}
rules:
  # The heartbeats of kubelets.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}
{{- range $namespace := list "" .Release.Namespace "kube-node-lease" }}
{{- $kind := empty $namespace | ternary "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: cairn
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "cairn.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: cairn}
subjects:
  - {kind: ServiceAccount, name: cairn, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
