# Apart from ../base, because only clusters with the Prometheus Operator know this kind of object.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - service-monitor.yaml
