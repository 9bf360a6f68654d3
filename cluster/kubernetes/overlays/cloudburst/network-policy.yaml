# The sidecars run in the network of their hosts, so the selectors of ../../base do not match their traffic. The
# cluster key protects port 7778. If you know the addresses of your nodes, narrow both blocks to them.
# No policy here limits outgoing connections or selects Cloudburst's pods, so the sidecars reach the schedulers' port 5014.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-manager-from-hosts
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: manager}
  policyTypes: [Ingress]
  ingress:
    - from: [{ipBlock: {cidr: 0.0.0.0/0}}]
      ports: [{port: 7778}]
---
# Most network plugins apply no policy to a pod in its host's network, so the sidecars need a firewall. On the others,
# this policy admits the other sidecars, and Anna's updates and replies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-sidecar-from-hosts
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: sidecar}
  policyTypes: [Ingress]
  ingress:
    - from: [{ipBlock: {cidr: 0.0.0.0/0}}]
      ports: [{port: 7778}, {port: 7150}, {port: 32768, endPort: 60999}]
