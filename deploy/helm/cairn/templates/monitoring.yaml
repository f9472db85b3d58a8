{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cairn.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.monitoringLabels" . | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "cairn.monitoringLabels" . | fromYaml) (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
data:
  cairn.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
