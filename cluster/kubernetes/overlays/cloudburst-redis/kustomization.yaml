# The overlay cloudburst, with Redis in place of Anna; see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../cloudburst
patches:
  - path: config.yaml
  - path: sidecar.yaml
