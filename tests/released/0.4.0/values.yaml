# The values of the Helm chart of 0.4.0, and their defaults.

image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []
hostDir: /var/lib/cairn-kubernetes
kubeletDir: /var/lib/kubelet
storageClass:
  create: true
  name: cairn
  default: false
  reclaimPolicy: Delete
  parameters: {}
failover:
  evict: true
  fence: true
ports:
  rpc: 7420
  data: 7421
  http: 7422
config: {}
envFrom: []
extraVolumes: []
extraVolumeMounts: []
serviceAccount:
  annotations: {}
monitoring:
  expose: false
  podMonitor: false
  rules: false
  dashboard: false
  labels: {}
nodeSelector:
  kubernetes.io/os: linux
affinity: {}
tolerations:
  - {operator: Exists, effect: NoExecute}
priorityClassName: system-node-critical
podAnnotations: {}
minReadySeconds: 5
resources:
  cairnd:
    requests: {cpu: 100m, memory: 128Mi}
  driver:
    requests: {cpu: 50m, memory: 64Mi}
