apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: aft-sidecar
  labels:
    aft/overlay: cloudburst
spec:
  template:
    # The pods must not get the label `role`, because Hydro would count them as executors.
    spec:
      # Hydro adds and removes the nodes, so its own label decides which of them get a sidecar.
      nodeSelector: null
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: role, operator: In, values: [function, gpu]}]
      # This makes the pod's address in AFT_IP that of the node and its executors, so it stays the same across restarts.
      # The firewall of the schedulers and of the store then needs to admit only the nodes.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: sidecar
          # What Cloudburst's cache has on a function node.
          resources:
            requests: {memory: 8G}
            limits: {memory: 8G}
