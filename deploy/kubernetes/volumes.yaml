# The executors' disks: one per host, each with its own file system, mounted at /var/lib/cairn before the kubelet
# starts. Edit the host names, and add a volume for each additional host.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: cairn-local
provisioner: kubernetes.io/no-provisioner
# Bind a volume only when a pod needs it, so that the scheduler chooses the host.
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Retain
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: cairn-host-1
spec:
  storageClassName: cairn-local
  capacity:
    storage: 100Gi
  # All pods on one host can read and write it.
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local:
    path: /var/lib/cairn
  # Schedules a replacement pod on the host that has its disk.
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [host-1]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: cairn-host-2
spec:
  storageClassName: cairn-local
  capacity:
    storage: 100Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local:
    path: /var/lib/cairn
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [host-2]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: cairn-host-3
spec:
  storageClassName: cairn-local
  capacity:
    storage: 100Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local:
    path: /var/lib/cairn
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [host-3]
