apiVersion: v2
name: cairn
description: Volumes on the local disk that survive their node
type: application
version: 0.5.0
appVersion: 0.5.0
# cairnd is a sidecar container.
kubeVersion: ">=1.29.0-0"
keywords: [storage, csi, failover]
