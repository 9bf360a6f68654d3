# For `kubectl patch` of Hydro's DaemonSet function-nodes: the executors get the adapter, and use their node's sidecar.
# An executor creates its ADAPTER_READY_FILE when a scheduler can place calls on it. Only 0.9.0 has set ADAPTER_LOG_STDERR.
spec:
  template:
    spec:
      initContainers:
        - name: aft-adapter
          image: aft-sidecar:0.10.0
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
        - name: function-1
          env:
            - {name: BASH_ENV, value: /aft-adapter/bash-env.sh}
            - {name: ADAPTER_OPTIONS, value: ""}
            - {name: ADAPTER_LOG_STDERR, $patch: delete}
            - {name: ADAPTER_READY_FILE, value: /aft-adapter/function-1.ready}
          readinessProbe:
            exec: {command: [test, -e, /aft-adapter/function-1.ready]}
            # The nulls remove the parts of a probe that the container already has.
            <<: &probe {periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3, httpGet: null, tcpSocket: null, grpc: null}
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
        - name: function-2
          env:
            - {name: BASH_ENV, value: /aft-adapter/bash-env.sh}
            - {name: ADAPTER_OPTIONS, value: ""}
            - {name: ADAPTER_LOG_STDERR, $patch: delete}
            - {name: ADAPTER_READY_FILE, value: /aft-adapter/function-2.ready}
          readinessProbe:
            exec: {command: [test, -e, /aft-adapter/function-2.ready]}
            <<: *probe
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
        - name: function-3
          env:
            - {name: BASH_ENV, value: /aft-adapter/bash-env.sh}
            - {name: ADAPTER_OPTIONS, value: ""}
            - {name: ADAPTER_LOG_STDERR, $patch: delete}
            - {name: ADAPTER_READY_FILE, value: /aft-adapter/function-3.ready}
          readinessProbe:
            exec: {command: [test, -e, /aft-adapter/function-3.ready]}
            <<: *probe
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
        # The sidecar has a pod of its own, so that it can restart while the executors keep their functions.
        - name: cache-container
          $patch: delete
      volumes:
        - name: ipc
          hostPath: {path: /run/aft-requests, type: DirectoryOrCreate}
        - name: aft-adapter
          emptyDir: {}
