# The client Service routes to ready pods. Any pod can serve any request.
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
