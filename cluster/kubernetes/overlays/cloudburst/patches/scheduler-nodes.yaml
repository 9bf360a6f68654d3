# For `kubectl patch` of Hydro's DaemonSet scheduler-nodes: the scheduler gets the adapter, and futures expire after a day.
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
          volumeMounts:
            - {name: aft-adapter, mountPath: /aft-adapter}
      volumes:
        - name: aft-adapter
          emptyDir: {}
