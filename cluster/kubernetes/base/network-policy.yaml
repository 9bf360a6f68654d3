# The cluster key protects the link. These policies also keep other pods away from the remaining ports (SECURITY.md).
# The policies have no effect unless the cluster's network plugin enforces them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-sidecar
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: sidecar}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {aft/role: sidecar}}
        - podSelector: {matchLabels: {aft/role: manager}}
        - podSelector: {matchLabels: {aft/role: lb}}
      ports: [{port: 7778}]
    - from:
        - namespaceSelector: {}
          podSelector: {matchLabels: {aft/client: "true"}}
      ports: [{port: 7654}]
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports: [{port: 9464}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-manager
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: manager}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {aft/role: sidecar}}
      ports: [{port: 7778}]
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports: [{port: 9466}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-lb
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: lb}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {}
          podSelector: {matchLabels: {aft/client: "true"}}
      ports: [{port: 8000}, {port: 8080}]
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports: [{port: 9468}]
