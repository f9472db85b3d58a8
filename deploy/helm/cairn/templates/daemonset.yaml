{{- $user := 10001 -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cairn
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "cairn.selector" . | nindent 6 }}
  # One host at a time, and none while another is unready: the others keep the quorum.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
  minReadySeconds: {{ .Values.minReadySeconds }}
  template:
    metadata:
      labels: {{- include "cairn.selector" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: driver
        checksum/config: {{ include "cairn.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # A node keeps its address when its pod is replaced.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # The driver pauses and fences the processes of other pods.
      hostPID: true
      serviceAccountName: cairn
      # cairnd, which alone listens on the network, gets no token.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The driver takes up to 60 s to save all volumes and to stop those that have a mount, and 20 s for their uploads.
      terminationGracePeriodSeconds: 120
      priorityClassName: {{ .Values.priorityClassName | quote }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "affinity" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      tolerations:
        # The taint ends only when this pod runs.
        - {key: csi.cairn.internal/lease-expired, operator: Exists}
        {{- with .Values.tolerations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      securityContext:
        # SELinux denies other types the use of a host's directory.
        seLinuxOptions: {type: spc_t}
      initContainers:
        - name: member
          {{- include "cairn.image" . | nindent 10 }}
          command:
            - cairn
            - kubernetes
            - member
            - --host-dir={{ .Values.hostDir }}
            - --config=/etc/cairn/cairnd.toml
            - --flags-file=/tmp/flags
            - --user={{ $user }}
            - --rpc-port={{ .Values.ports.rpc }}
            - --data-port={{ .Values.ports.data }}
            - --http-port={{ .Values.ports.http }}
            - --expose-http={{ or .Values.monitoring.expose .Values.monitoring.podMonitor }}
          env: {{- include "cairn.podEnv" . | nindent 12 }}
          envFrom: {{ toJson .Values.envFrom }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            # For creating the data directory as cairnd's user.
            capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]}
          resources: {{ toJson .Values.resources.driver }}
          volumeMounts:
            - {name: host, mountPath: {{ .Values.hostDir }}, mountPropagation: HostToContainer}
            - {name: config, mountPath: /etc/cairn, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        # A sidecar starts before the driver and stops after it, so the driver's last saves have a node.
        - name: cairnd
          restartPolicy: Always
          {{- include "cairn.image" . | nindent 10 }}
          command: [/bin/sh, -fc, 'exec cairnd start $(cat /tmp/flags)']
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - {name: rpc, containerPort: {{ .Values.ports.rpc }}}
            - {name: data, containerPort: {{ .Values.ports.data }}}
          # A node listens only after reading its log, and sometimes its whole disk. Allow an hour.
          startupProbe:
            httpGet: {host: 127.0.0.1, port: {{ .Values.ports.http }}, path: /livez}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 3600
          # Checks only the process and the disk: a node without a quorum is not restarted.
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: {{ .Values.ports.http }}, path: /livez}
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            runAsNonRoot: true
            runAsUser: {{ $user }}
            runAsGroup: {{ $user }}
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            capabilities: {drop: [ALL]}
          resources: {{ toJson .Values.resources.cairnd }}
          volumeMounts:
            - {name: node, mountPath: {{ .Values.hostDir }}/node}
            - {name: config, mountPath: /etc/cairn, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      containers:
        - name: driver
          {{- include "cairn.image" . | nindent 10 }}
          command:
            - cairn
            - kubernetes
            - driver
            - --host-dir={{ .Values.hostDir }}
            - --kubelet-dir={{ .Values.kubeletDir }}
            - --evict={{ .Values.failover.evict }}
            - --fence={{ .Values.failover.fence }}
          env:
            {{- include "cairn.podEnv" . | nindent 12 }}
            - {name: CAIRN_ENDPOINTS, value: "127.0.0.1:{{ .Values.ports.rpc }}"}
            - {name: CAIRN_KEY, value: {{ .Values.hostDir }}/node/operator.key}
          # cairnd's port. Many scrape configurations skip init containers.
          ports:
            - {name: http, containerPort: {{ .Values.ports.http }}}
          # An upgrade replaces all unready pods at once, so an election must not make a pod unready.
          readinessProbe:
            exec:
              command: [cairn, kubernetes, ready, --timeout=3s, --kubelet-dir={{ .Values.kubeletDir }}]
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 4
          securityContext:
            privileged: true
            runAsUser: 0
            runAsGroup: 0
          resources: {{ toJson .Values.resources.driver }}
          # A volume's guard outlives this container, so each path is the same as on the host.
          volumeMounts:
            - {name: host, mountPath: {{ .Values.hostDir }}, mountPropagation: Bidirectional}
            - {name: kubelet, mountPath: {{ .Values.kubeletDir }}, mountPropagation: Bidirectional}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: host
          hostPath: {path: {{ .Values.hostDir }}, type: DirectoryOrCreate}
        - name: node
          hostPath: {path: {{ .Values.hostDir }}/node, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: {{ .Values.kubeletDir }}, type: Directory}
        - name: config
          configMap: {name: cairn}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
        - name: token
          projected:
            sources:
              # The API server extends a token of exactly this lifetime, so the driver outlasts a dead kubelet.
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
