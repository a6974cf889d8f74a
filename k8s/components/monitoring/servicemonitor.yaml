apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: kvnode
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
      # Select only the headless Service, which lists each pod once, including unready pods.
      app.kubernetes.io/component: peers
  endpoints:
    - port: http
      path: /metrics
      authorization:
        credentials: {name: kvnode-acl, key: metrics}
