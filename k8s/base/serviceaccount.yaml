# A dedicated account, so that kvnode does not inherit permissions granted to "default". Its token is not mounted
# automatically; the pods get a short-lived projected token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: server
automountServiceAccountToken: false
