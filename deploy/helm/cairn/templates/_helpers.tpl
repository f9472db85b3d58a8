{{/* A Kubernetes cluster has one Cairn. Names do not depend on the release, so that any reinstallation finds the data. */}}

{{- define "cairn.selector" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/component: host
{{- end }}

{{- define "cairn.labels" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "cairn.monitoringLabels" -}}
{{ merge (dict) (.Values.monitoring.labels | default dict) (include "cairn.labels" . | fromYaml) | toYaml }}
{{- end }}

{{- define "cairn.image" -}}
image: {{ required "no image is set; pass --set image=REGISTRY/cairn:TAG" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "cairn.podEnv" -}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
- {name: CAIRN_LOG, value: "off,cairn=warn,cairn_client_kubernetes=info"}
{{- end }}

{{/* toToml would write the integers of a values file as floats. */}}
{{- define "cairn.config" -}}
# Each host adds its name, zone, directory and addresses as flags.
{{- $reserved := list "node.name" "node.dir" "node.role" "node.advertise" "cluster.secret_file" }}
{{- range $section, $keys := .Values.config }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{- if or (eq $section "listen") (has (printf "%s.%s" $section $key) $reserved) }}
{{- fail (printf "the chart sets config.%s.%s itself; remove it, and see the values hostDir and ports" $section $key) }}
{{- end }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
