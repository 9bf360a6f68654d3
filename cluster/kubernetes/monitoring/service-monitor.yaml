apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: aft
  labels:
    app.kubernetes.io/part-of: aft
spec:
  # The jobs get the names of the services: aft-nodes, aft-manager and aft-lb.
  selector:
    matchLabels: {app.kubernetes.io/part-of: aft}
  endpoints:
    - {port: admin, path: /metrics, interval: 15s}
