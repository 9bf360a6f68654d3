# A template for executors with a sidecar in their own pod (Kubernetes 1.29 or newer). Replace the image and the user.
# The pod needs neither root nor a hostPath. It must run in the namespace of the other parts of aft.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: executor-with-sidecar
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: executor-with-sidecar}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: executor-with-sidecar
        # With this label, the pod is a node. The network policy aft-sidecar then closes all other ports of the pod,
        # so the executor's own ports need a policy that opens them.
        aft/role: sidecar
    spec:
      serviceAccountName: aft
      enableServiceLinks: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # All containers get this group, and so do the volumes.
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: sidecar
          image: aft-sidecar:0.10.0
          args: [sidecar]
          # Kubernetes starts this container before the executor, and ends it after the executor.
          restartPolicy: Always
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
            # All users may write to an emptyDir, so the sidecar creates a directory of its own in it.
            - name: AFT_IPC_DIR
              value: /run/aft/requests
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
            - {name: requests, mountPath: /run/aft}
            - {name: clients, mountPath: /etc/aft/clients, readOnly: true}
            - {name: cluster-key, mountPath: /etc/aft/cluster, readOnly: true}
      containers:
        - name: executor
          image: my-executor
          env:
            - name: AFT_IPC_DIR
              value: /run/aft/requests
          securityContext: {runAsUser: 1000}
          volumeMounts:
            - {name: requests, mountPath: /run/aft}
      volumes:
        - name: requests
          emptyDir: {}
        - name: clients
          secret: {secretName: aft-clients, optional: true, defaultMode: 288} # octal 0440
        - name: cluster-key
          secret: {secretName: aft-cluster-key, defaultMode: 288} # octal 0440
