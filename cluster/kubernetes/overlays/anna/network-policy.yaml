# Anna's servers send their replies to two high ports, and updates of cached keys to port 7150. Anna usually runs in the
# network of its hosts, which no selector matches.
# If you know the addresses of these hosts, add them as `from` with an ipBlock.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-anna-replies
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchLabels: {aft/role: sidecar}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7150}, {port: 32768, endPort: 60999}]
