# The image from deploy/container/Dockerfile, with its tag or digest. This is the only required value.
image: ""
imagePullPolicy: IfNotPresent
# For example [{name: registry}].
imagePullSecrets: []

# Directory on each host for volumes, copies and metadata. It cannot be changed later, and `helm uninstall` keeps it.
hostDir: /var/lib/cairn-kubernetes
# The kubelet's --root-dir.
kubeletDir: /var/lib/kubelet

storageClass:
  create: true
  name: cairn
  # Use this class for claims that name none.
  default: false
  # Kubernetes cannot change the next two values of an existing class. Delete the class before such an upgrade; its
  # volumes keep their settings.
  # Delete removes a volume's data with its claim, and Retain keeps it.
  reclaimPolicy: Delete
  # For example {every: 1s, lease: 30s}. docs/kubernetes.md lists them.
  parameters: {}

failover:
  # Taint a failed host, and delete its pods once their leases have expired.
  evict: true
  # Kill a pod before the lease of its volume expires. Without this, a partitioned pod runs on beside its replacement,
  # although only the replacement's writes are saved.
  fence: true

# Ports on each host. The hosts must reach each other on rpc and data.
ports:
  rpc: 7420
  data: 7421
  http: 7422

# Keys of cairnd by section, as in deploy/config.example.toml. For example {node: {capacity: 500GiB}}, or for
# backups {global: {url: "s3://acme/prod", layout: history}}.
config: {}
# Sources of cairnd's environment, such as the credentials of global storage: [{secretRef: {name: bucket}}].
envFrom: []
# Further volumes of cairnd, such as a shared directory for global storage or a private certificate authority.
extraVolumes: []
extraVolumeMounts: []
serviceAccount:
  # For example the role with which a cloud grants access to the bucket.
  annotations: {}

monitoring:
  # Serve metrics and the status page on the hosts' addresses instead of loopback. They need no key.
  expose: false
  # Create a PodMonitor for the Prometheus operator. This implies expose.
  podMonitor: false
  # Create a PrometheusRule with the alerts.
  rules: false
  # Create a ConfigMap with the dashboard, labelled for Grafana's sidecar.
  dashboard: false
  # Labels of these three objects, such as {release: prometheus}.
  labels: {}

# The hosts that become members. Pods with volumes run only there.
nodeSelector:
  kubernetes.io/os: linux
affinity: {}
# Hosts with a NoSchedule taint, such as the control plane, hold no copies unless you tolerate it here.
tolerations:
  - {operator: Exists, effect: NoExecute}

priorityClassName: system-node-critical
podAnnotations: {}
# Time for which an upgraded host must be ready before the next one follows, in seconds. An upgrade restarts the
# pods whose volumes have a mount, and waits for them only if they have a disruption budget.
minReadySeconds: 5

# Set no CPU limits: a throttled node renews leases late, and a throttled driver pauses pods for longer.
resources:
  cairnd:
    requests: {cpu: 100m, memory: 128Mi}
  driver:
    requests: {cpu: 50m, memory: 64Mi}
