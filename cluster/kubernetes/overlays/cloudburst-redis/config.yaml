apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
data:
  AFT_STORAGE: redis
  # Whoever reaches the schedulers can read and write all keys of the sidecars, so Cloudburst has its own.
  AFT_REDIS_PREFIX: "cloudburst:"
  # This cache suits the memory in sidecar.yaml.
  AFT_CACHE_BYTES_MAX: 256MiB
  AFT_ANNA_FOREIGN_BYTES_MAX: null
