# The parts that do not depend on the store. Apply one of ../overlays, and not this folder.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - account.yaml
  - config.yaml
  - priority.yaml
  - services.yaml
  - manager.yaml
  - sidecar.yaml
  - lb.yaml
  - network-policy.yaml
