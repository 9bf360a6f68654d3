# The schedulers answer Anna's protocol at this service, whichever store you have. A service selects only the pods of its
# own namespace, so `create` applies it in Cloudburst's. The protocol has no password, so the service must stay internal.
apiVersion: v1
kind: Service
metadata:
  name: aft-anna
  labels:
    app.kubernetes.io/part-of: aft
spec:
  type: ClusterIP
  selector:
    role: scheduler
  ports:
    - {name: routing-0, port: 6450}
    - {name: routing-1, port: 6451}
    - {name: routing-2, port: 6452}
    - {name: routing-3, port: 6453}
    - {name: storage, port: 6200}
