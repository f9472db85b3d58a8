# The nodes' namespace enforces the strictest Pod Security level. The applications' namespace cannot: they reach their
# node through hostPath volumes, which only "privileged" allows. Restrict who may create pods in it.
apiVersion: v1
kind: Namespace
metadata:
  name: cairn
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: Namespace
metadata:
  name: apps
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: privileged
