# For peer discovery: provides the SRV records _raft._tcp.kvnode-headless… and a DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: kvnode-headless
  labels:
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Pods must discover each other before they are ready, because readiness requires an elected leader.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/component: server
  ports:
    # SRV lookups use this port name.
    - name: raft
      port: 8300
      targetPort: raft
    - name: http
      port: 8500
      targetPort: http
