# The manager lists the live nodes. It has no store: sidecars know it by the address of its service, and would refuse
# commits that it announces under the address of its pod. The sidecars find such commits in the store themselves.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: aft-manager
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: manager
spec:
  replicas: 1
  # Two managers behind one service would each hear only some of the nodes.
  strategy: {type: Recreate}
  selector:
    matchLabels: {aft/role: manager}
  template:
    metadata:
      labels: {aft/role: manager}
    spec:
      serviceAccountName: aft
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the daemon read the cluster key.
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: manager
          image: aft-sidecar:0.10.0
          args: [manager]
          envFrom:
            - configMapRef: {name: aft-plain-peers, optional: true}
          env:
            - name: AFT_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: AFT_CLUSTER_KEY
              value: /etc/aft/cluster/cluster.pem
            - name: AFT_ADMIN
              value: 0.0.0.0:9466
            - name: AFT_LOG_FORMAT
              value: json
          ports:
            - {name: link, containerPort: 7778}
            - {name: admin, containerPort: 9466}
          livenessProbe:
            exec: {command: [aft, health, --live]}
            periodSeconds: 20
            timeoutSeconds: 10
          readinessProbe:
            exec: {command: [aft, health]}
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: cluster-key, mountPath: /etc/aft/cluster, readOnly: true}
      volumes:
        - name: cluster-key
          secret: {secretName: aft-cluster-key, defaultMode: 288} # octal 0440
