# Options of the sidecars, see docs/configuration.md. The secret aft-store overrides them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
  labels:
    app.kubernetes.io/part-of: aft
data:
  AFT_ADMIN: 0.0.0.0:9464
  AFT_DNS: aft-nodes
  AFT_LOG_FORMAT: json
  # These three limits suit the memory limit of the container, see docs/operations.md.
  AFT_BUFFER_BYTES_MAX: 512MiB
  AFT_CACHE_BYTES_MAX: 256MiB
  AFT_INDEX_KEYS_MAX: "1000000"
