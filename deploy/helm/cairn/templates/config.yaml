# The Secret cairn-cluster is not a part of the release. The first pod creates it, so rendering the chart again never
# changes it, and `helm uninstall` keeps it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
data:
  cairnd.toml: | {{- include "cairn.config" . | nindent 4 }}
