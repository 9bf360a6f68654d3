# One sidecar on each node with the label aft/sidecar=enabled. Executors on the node share its sockets.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: aft-sidecar
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: sidecar
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: aft-sidecar}
  # Only one sidecar can use the socket directory, so the old pod of a node must end before the new one starts.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: aft-sidecar
        aft/role: sidecar
    spec:
      nodeSelector: {aft/sidecar: enabled}
      # The label alone decides. Executors that tolerate a taint need their sidecar on such a node, too.
      tolerations: [{operator: Exists}]
      priorityClassName: aft-sidecar
      serviceAccountName: aft
      enableServiceLinks: true
      # A sidecar drains for up to 5 s, and closes its store within another 5 s.
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the sidecar read the files of its secrets.
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Kubernetes creates a hostPath for root. With the setgid bit, the sockets of clients get the group, too.
        - name: own-requests
          image: aft-sidecar:0.10.0
          command: [install, --directory, --owner=10001, --group=10001, --mode=2770, /requests]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN, FOWNER]}
          volumeMounts:
            - {name: requests, mountPath: /requests}
      containers:
        - name: sidecar
          image: aft-sidecar:0.10.0
          args: [sidecar]
          envFrom:
            - configMapRef: {name: aft-sidecar}
            - configMapRef: {name: aft-clients, optional: true}
            - configMapRef: {name: aft-plain-peers, optional: true}
            - secretRef: {name: aft-store}
          env:
            - name: AFT_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: AFT_CLUSTER_KEY
              value: /etc/aft/cluster/cluster.pem
            # The option takes an IP address. Kubernetes sets this variable to the address of the service aft-manager.
            - name: AFT_MANAGER
              value: $(AFT_MANAGER_SERVICE_HOST)
          ports:
            - {name: link, containerPort: 7778}
            - {name: grpc, containerPort: 7654}
            - {name: admin, containerPort: 9464}
          # A sidecar first reads the commit log. That may take 10 minutes before Kubernetes gives up.
          startupProbe:
            exec: {command: [aft, health, --live, --timeout, 2s]}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 200
          livenessProbe:
            exec: {command: [aft, health, --live]}
            periodSeconds: 20
            timeoutSeconds: 10
          readinessProbe:
            exec: {command: [aft, health]}
            periodSeconds: 5
            timeoutSeconds: 10
          # A CPU limit would stall the one thread that serves all requests.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: requests, mountPath: /requests}
            - {name: clients, mountPath: /etc/aft/clients, readOnly: true}
            - {name: cluster-key, mountPath: /etc/aft/cluster, readOnly: true}
      volumes:
        # An emptyDir belongs to one pod, and the executors are other pods.
        - name: requests
          hostPath: {path: /run/aft-requests, type: DirectoryOrCreate}
        - name: clients
          secret: {secretName: aft-clients, optional: true, defaultMode: 288} # octal 0440
        - name: cluster-key
          secret: {secretName: aft-cluster-key, defaultMode: 288} # octal 0440
