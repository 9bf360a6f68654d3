# The overlay cloudburst, with PostgreSQL in place of Anna; see docs/kubernetes.md.
# The kubectl of Debian 12 knows only these older names of the fields. Newer versions accept them with a warning.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
bases:
  - ../cloudburst
patchesStrategicMerge:
  - config.yaml
  - sidecar.yaml
