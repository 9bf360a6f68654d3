# The daemons never call Kubernetes. On AWS, bind the role for DynamoDB or S3 to this account.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: aft
  labels:
    app.kubernetes.io/part-of: aft
automountServiceAccountToken: false
