apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: aft-sidecar
spec:
  template:
    spec:
      containers:
        - name: sidecar
          # This suits the cache in config.yaml.
          resources:
            requests: {memory: 1Gi}
            limits: {memory: 2Gi}
