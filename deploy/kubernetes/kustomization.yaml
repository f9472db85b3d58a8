# The nodes, for `kubectl apply -k`. found.yaml is left out, so that applying this never creates a cluster.
# workload.yaml and agent.yaml are examples of applications.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespaces.yaml
  - cluster.yaml
  - volumes.yaml
  - executors.yaml
  # Two more nodes, which need a storage class. Without one, their pods stay pending and block every drain.
  # - storage.yaml
images:
  - name: example.com/cairn
    newName: example.com/cairn # your registry
    newTag: 0.5.0
