apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: aft-sidecar
  labels:
    app.kubernetes.io/part-of: aft
value: 1000000
description: Executors cannot work without the sidecar of their node, so the sidecar is scheduled first and evicted last.
