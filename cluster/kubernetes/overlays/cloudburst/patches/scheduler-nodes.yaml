# For `kubectl patch` of Hydro's DaemonSet scheduler-nodes: its container runs `aft scheduler` through the adapter.
# `create` fills in the options and the addresses. It uses a line that ends with "# if ..." only under that condition.
spec:
  template:
    spec:
      initContainers:
        - name: aft-adapter
          image: aft-sidecar:0.10.0
          command: [cp, -RL, /usr/share/aft/adapter/., /usr/share/aft/portable/., /aft-adapter]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            # The copy of the binary counts as memory until it is on the disk.
            limits: {memory: 256Mi}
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
            - {name: ADAPTER_OPTIONS, value: ""}
            - {name: AFT_BIN, value: /aft-adapter/aft}
            - {name: AFT_CLUSTER_KEY, value: /aft-cluster-key/cluster.pem}
            - {name: ROUTE_ADDR, value: "ROUTING_ADDRESS"} # if the address changes
            # Only 0.9.0 has set this variable, and given the scheduler a sidecar.
            - {name: ADAPTER_LOG_STDERR, $patch: delete}
          readinessProbe:
            # A scheduler without sidecars could answer no request, so an open port is not enough for the services.
            httpGet: {host: ADMIN_IP, port: ADMIN_PORT, path: /readyz, scheme: HTTP, httpHeaders: null}
            # The nulls remove the parts of a probe that the container already has.
            exec: null
            tcpSocket: null
            grpc: null
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
            - {name: aft-cluster-key, mountPath: /aft-cluster-key, readOnly: true}
            - {mountPath: /requests, $patch: delete} # if it had a sidecar
      volumes:
        - name: aft-adapter
          emptyDir: {}
        - name: aft-cluster-key
          secret: {secretName: aft-cluster-key, defaultMode: 288} # octal 0440
        - {name: aft-requests, $patch: delete} # if it had a sidecar
