# The load balancers name a live sidecar to clients that have no sidecar on their node.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: aft-lb
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: lb
spec:
  replicas: 2
  selector:
    matchLabels: {aft/role: lb}
  template:
    metadata:
      labels: {aft/role: lb}
    spec:
      serviceAccountName: aft
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the daemon read the cluster key.
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {aft/role: lb}
      containers:
        - name: lb
          image: aft-sidecar:0.10.0
          args: [lb]
          envFrom:
            - configMapRef: {name: aft-plain-peers, optional: true}
          env:
            - name: AFT_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: AFT_CLUSTER_KEY
              value: /etc/aft/cluster/cluster.pem
            - name: AFT_DNS
              value: aft-nodes
            - name: AFT_HTTP
              value: 0.0.0.0:8080
            - name: AFT_ADMIN
              value: 0.0.0.0:9468
            - name: AFT_LOG_FORMAT
              value: json
          ports:
            - {name: clients, containerPort: 8000}
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9468}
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
---
# Only the load balancers need a budget: no promise depends on the manager, and a drain does not evict a DaemonSet.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: aft-lb
  labels:
    app.kubernetes.io/part-of: aft
spec:
  maxUnavailable: 1
  # A load balancer without live sidecars is not ready, and must not hold up the drain of its node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {aft/role: lb}
