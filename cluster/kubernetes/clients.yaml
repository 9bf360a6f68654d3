# Lets the sidecars serve gRPC to other pods. The secret aft-clients must have the three files.
apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-clients
  labels:
    app.kubernetes.io/part-of: aft
data:
  AFT_GRPC: 0.0.0.0:7654
  AFT_TLS_CERT: /etc/aft/clients/tls.crt
  AFT_TLS_KEY: /etc/aft/clients/tls.key
  AFT_TOKENS: /etc/aft/clients/tokens.toml
