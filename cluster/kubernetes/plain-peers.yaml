# Lets daemons with the cluster key also speak to daemons without it. cluster/scripts/create applies this file only
# while a running cluster moves to the key. Everyone whom the policy admits can read and end running transactions.
apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-plain-peers
  labels:
    app.kubernetes.io/part-of: aft
data:
  AFT_PLAIN_PEERS: "true"
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aft-plain-peers
  labels:
    app.kubernetes.io/part-of: aft
spec:
  podSelector:
    matchExpressions: [{key: aft/role, operator: Exists}]
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchExpressions: [{key: aft/role, operator: Exists}]}
      ports:
        - {port: 7007}
        - {port: 7777}
        - {port: 8001}
        - {port: 9000}
        - {port: 9001}
        - {port: 9100}
        - {port: 9200}
        - {port: 10000}
        - {port: 10100}
