apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.cairn.internal
  labels: {{- include "cairn.labels" . | nindent 4 }}
spec:
  # The lease keeps a volume on one host, so a failover waits for no detachment.
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- with .Values.storageClass }}
{{- if .create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .name }}
  labels: {{- include "cairn.labels" $ | nindent 4 }}
  {{- if .default }}
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
  {{- end }}
provisioner: csi.cairn.internal
reclaimPolicy: {{ .reclaimPolicy }}
allowVolumeExpansion: true
# Every member can serve every volume.
volumeBindingMode: Immediate
{{- with .parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ quote $key }}: {{ quote $value }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.storageClass.create (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1/VolumeSnapshotClass") }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Values.storageClass.name }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
  annotations:
    # Each driver has its own default.
    snapshot.storage.kubernetes.io/is-default-class: "true"
driver: csi.cairn.internal
deletionPolicy: {{ .Values.storageClass.reclaimPolicy }}
{{- end }}
