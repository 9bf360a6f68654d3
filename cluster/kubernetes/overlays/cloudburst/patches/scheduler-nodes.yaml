# For `kubectl patch` of Hydro's DaemonSet scheduler-nodes: the scheduler gets the adapter, and futures expire after a day.
# `create` uses the lines that are marked "without Anna" only on Redis and PostgreSQL, and fills in the address.
spec:
  template:
    spec:
      initContainers:
        - name: aft-adapter
          image: aft-sidecar:0.9.0
          command: [cp, -R, /usr/share/aft/adapter/., /aft-adapter]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
      containers:
        - name: scheduler-container
          env:
            - {name: BASH_ENV, value: /aft-adapter/bash-env.sh}
            - {name: ADAPTER_OPTIONS, value: "--future-lifetime 86400"}
            - {name: ADAPTER_LOG_STDERR, value: "1"}
            - {name: ROUTE_ADDR, value: "ADDRESS_OF_AFT_ANNA"} # without Anna
          readinessProbe:
            # Only the adapter opens this port, and it does so after those of Anna's protocol.
            tcpSocket: {port: 5012}
            # The nulls remove the parts of a probe that the container already has.
            exec: null
            httpGet: null
            grpc: null
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
            - {name: aft-requests, mountPath: /requests} # without Anna
      volumes:
        - {name: aft-requests, hostPath: {path: /run/aft-requests, type: DirectoryOrCreate}} # without Anna
        - name: aft-adapter
          emptyDir: {}
