# Sidecars on Anna for a Cloudburst that Hydro's scripts have deployed; see docs/kubernetes.md. The folder `patches`
# changes Cloudburst's own DaemonSets, which kustomize does not manage, so cluster/scripts/create applies it.
# The kubectl of Debian 12 knows only these older names of the fields. Newer versions accept them with a warning.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
bases:
  - ../../base
patchesStrategicMerge:
  - config.yaml
  - sidecar.yaml
resources:
  - network-policy.yaml
