# Sidecars on Anna for a Cloudburst that Hydro's scripts have deployed; see docs/kubernetes.md. The folder `patches`
# changes Cloudburst's own DaemonSets, which kustomize does not manage, so cluster/scripts/create applies it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - network-policy.yaml
patches:
  - path: config.yaml
  - path: sidecar.yaml
