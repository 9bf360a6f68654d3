apiVersion: v1
kind: ConfigMap
metadata:
  name: aft-sidecar
data:
  AFT_STORAGE: anna
  AFT_ANNA_DURABILITY: majority
