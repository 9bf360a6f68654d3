apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
data:
  AFT_STORAGE: postgres
  # Whoever reaches the schedulers can read and write all keys of the sidecars, so Cloudburst has its own.
  AFT_POSTGRES_SCHEMA: cloudburst
  AFT_CREATE: "true"
  # Each sidecar opens up to this number of connections. The server's max_connections must suffice for all.
  AFT_POSTGRES_CONNECTIONS: "8"
  # This cache suits the memory in sidecar.yaml.
  AFT_CACHE_BYTES_MAX: 256MiB
  AFT_ANNA_FOREIGN_BYTES_MAX: null
