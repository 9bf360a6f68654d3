# The name resolves to the addresses of all sidecars (AFT_DNS).
apiVersion: v1
kind: Service
metadata:
  name: aft-nodes
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: sidecar
spec:
  clusterIP: None
  # A sidecar that is not ready still has transactions, and garbage collection must wait for them.
  publishNotReadyAddresses: true
  selector:
    aft/role: sidecar
  ports:
    - {name: link, port: 7778}
    - {name: admin, port: 9464}
---
apiVersion: v1
kind: Service
metadata:
  name: aft-manager
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: manager
spec:
  selector:
    aft/role: manager
  ports:
    - {name: link, port: 7778}
    - {name: admin, port: 9466}
    # The manager opens these two only with ../plain-peers.yaml.
    - {name: members, port: 7007}
    - {name: gossip, port: 7777}
---
apiVersion: v1
kind: Service
metadata:
  name: aft-lb
  labels:
    app.kubernetes.io/part-of: aft
    aft/role: lb
spec:
  selector:
    aft/role: lb
  ports:
    - {name: clients, port: 8000}
    - {name: http, port: 8080}
    - {name: admin, port: 9468}
