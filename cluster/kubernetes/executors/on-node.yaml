# A template for executors that use the sidecar of their node. Replace the image and the user.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: executor
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: executor}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: executor
        # cluster/scripts/remove-node evicts pods with this label before their sidecar ends.
        aft/executor: "true"
    spec:
      nodeSelector: {aft/sidecar: enabled}
      securityContext:
        # The group of the sidecar's sockets.
        supplementalGroups: [10001]
      containers:
        - name: executor
          image: my-executor
          securityContext: {runAsUser: 1000}
          volumeMounts:
            - {name: requests, mountPath: /requests}
      volumes:
        - name: requests
          hostPath: {path: /run/aft-requests, type: Directory}
