# Makes the sidecar's pod into one that only checks its settings and its store. `create` runs it on each node before it
# changes anything, so it must fit beside Cloudburst and an older sidecar, and need none of the other daemons.
spec:
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      priorityClassName: null
      initContainers:
        - name: own-requests
          resources: {requests: {cpu: "0", memory: "0"}}
      containers:
        - name: sidecar
          args: [sidecar, --check-config=connect]
          terminationMessagePolicy: FallbackToLogsOnError
          # An empty variable counts as not set.
          env:
            - {name: AFT_CLUSTER_KEY, value: ""}
            - {name: AFT_DNS, value: ""}
            - {name: AFT_MANAGER, value: ""}
          ports: null
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
          resources: {requests: {cpu: "0", memory: "0"}}
      volumes:
        - name: cluster-key
          secret: {optional: true}
