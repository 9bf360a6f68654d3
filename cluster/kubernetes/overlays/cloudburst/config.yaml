apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
  labels:
    # The scripts recognize this overlay by the label.
    aft/overlay: cloudburst
data:
  AFT_STORAGE: anna
  # These two caches take most of the memory in sidecar.yaml. The second one holds objects that clients have uploaded.
  AFT_CACHE_BYTES_MAX: 3GiB
  AFT_ANNA_FOREIGN_BYTES_MAX: 1GiB
