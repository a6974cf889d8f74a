# The client Service routes to ready pods. Services and sessions that are registered through it belong to the cluster
# (KVNODE_CLUSTER_HOSTS in statefulset.yaml), so any pod can serve their requests, like those for keys.
apiVersion: v1
kind: Service
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: client
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/component: server
  ports:
    - name: http
      port: 8500
      targetPort: http
