# Resources shared by all nodes. The Secret "cairn" is not among them: README.md shows how to create it, and how
# to close a cluster of 0.1.0 before you apply this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn
  namespace: cairn
  labels:
    app.kubernetes.io/name: cairn
data:
  # Per-pod settings come from the CAIRN_NODE_* variables, which override this file.
  cairnd.toml: |
    [node]
    dir = "/var/lib/cairn"

    [listen]
    # All addresses of the pod, whether the cluster uses IPv4, IPv6 or both.
    rpc = "[::]:7420"
    data = "[::]:7421"
    http = "[::]:7422"
    # The socket has its own directory, which applications mount. A mount of the socket itself would go stale when the
    # node restarts.
    unix = "run/cairnd.sock"

    [cluster]
    # Only `cairnd init` and `cairnd join` read this file.
    secret_file = "/etc/cairn-secret/secret"

    [log]
    format = "json"

  # A new pod has a new address, and DNS caches return the old one for 30 s: longer than an application's lease can
  # wait. The address of a Service never changes, so a pod that has its own Service advertises that.
  address.sh: |
    if env | grep -q "^$(echo "$CAIRN_NODE_NAME" | tr a-z- A-Z_)_SERVICE_HOST="; then
        export CAIRN_NODE_ADVERTISE="$CAIRN_NODE_NAME.${CAIRN_NODE_ADVERTISE#*.nodes.}"
    fi

  # Joins the cluster, unless the data directory already belongs to a member.
  member.sh: |
    set -eu
    # PID 1 of a container receives only the signals for which it has a handler.
    trap 'exit 143' TERM
    # Applications in the group may write to the spool and use the socket. Other users have no access.
    umask 007
    . /etc/cairn/address.sh
    dir=/var/lib/cairn
    mkdir -p "$dir/run"
    # The first node does not join: the job in found.yaml initialises its data directory.
    until [ -e "$dir/node.toml" ]; do
        # A key with the right "join" replaces the secret in a cluster that was not created from it.
        [ ! -e /etc/cairn-secret/join.key ] || export CAIRN_KEY=/etc/cairn-secret/join.key
        code=0
        cairnd join --config /etc/cairn/cairnd.toml --seed "$SEEDS" || code=$?
        case $code in
            0) ;;
            # 5: no seed is reachable yet. 4: most likely the disk was replaced and a member still has this name. The
            # join succeeds once an operator has removed that member.
            4 | 5) sleep 3 ;;
            # Fail, so that the pod's status shows the problem. Kubernetes retries with the current Secret.
            8)
                echo "cannot join: the Secret \"cairn\" is missing, or the cluster does not accept it" >&2
                exit 8
                ;;
            *) exit "$code" ;;
        esac
    done

  start.sh: |
    set -eu
    # Same umask as in member.sh. It applies to the socket, which is created here.
    umask 007
    . /etc/cairn/address.sh
    exec cairnd start --config /etc/cairn/cairnd.toml

  # Creates the cluster in the first node's data directory, unless a cluster already exists.
  found.sh: |
    set -eu
    umask 007
    if [ -e /var/lib/cairn/node.toml ]; then
        echo "the data directory is already initialised"
        exit 0
    fi
    # Ask each seed separately. In one request, an unreachable seed would hide the refusal of another.
    requests=
    for seed in $(echo "$SEEDS" | tr , ' '); do
        cairn --endpoint "$seed" --timeout 10s cluster peers > /dev/null 2>&1 &
        requests="$requests $!=$seed"
    done
    for request in $requests; do
        seed=${request#*=}
        code=0
        wait "${request%%=*}" || code=$?
        case $code in
            # The seed is unreachable.
            5) continue ;;
            # A closed cluster refuses this request, which has no key. If the first node has lost its disk, it rejoins
            # like any other node.
            0 | 8) echo "not creating a cluster: $seed is a member of an existing one" >&2 ;;
            *) echo "not creating a cluster: the request to $seed failed with exit code $code" >&2 ;;
        esac
        exit 1
    done
    exec cairnd init --config /etc/cairn/cairnd.toml
---
# Gives each pod a stable DNS name, such as executor-0.nodes.cairn.svc.
apiVersion: v1
kind: Service
metadata:
  name: nodes
  namespace: cairn
  labels:
    app.kubernetes.io/name: cairn
spec:
  clusterIP: None
  # A node becomes ready when it reaches a leader, so nodes must resolve each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: cairn
  ports:
    - name: rpc
      port: 7420
      targetPort: rpc
    - name: data
      port: 7421
      targetPort: data
    - name: http
      port: 7422
      targetPort: http
---
# Defence in depth: ports 7420 and 7421 also require a key. Port 7422 does not, so only this policy restricts it. Add a
# rule for clients that have their own keys.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: nodes
  namespace: cairn
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: cairn
  policyTypes: [Ingress]
  ingress:
    # Traffic between nodes. Applications use the Unix socket.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: cairn
      ports:
        - port: 7420
        - port: 7421
    # Health and metrics, which are read-only. Probes come from the pod's own host, which policies always allow.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 7422
---
# Evict one node at a time, counting executors and storage nodes together: the others keep the quorum and take copies.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nodes
  namespace: cairn
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
    # Exclude the job that creates the cluster.
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [executor, storage]
