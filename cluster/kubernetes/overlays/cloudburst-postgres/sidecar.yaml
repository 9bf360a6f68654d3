apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: aft-sidecar
spec:
  template:
    spec:
      # A scheduler answers Anna's protocol from the sidecar on its node.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: role, operator: In, values: [function, gpu, scheduler]}]
      containers:
        - name: sidecar
          # Hydro's scheduler nodes have only 4 GiB.
          resources:
            requests: {memory: 1Gi}
            limits: {memory: 2Gi}
