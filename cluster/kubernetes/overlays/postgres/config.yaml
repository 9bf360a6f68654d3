apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
data:
  AFT_STORAGE: postgres
  AFT_CREATE: "true"
  # Each sidecar opens up to this number of connections. The server's max_connections must suffice for all.
  AFT_POSTGRES_CONNECTIONS: "8"
