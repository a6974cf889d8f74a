# Drains evict one pod at a time and wait for it to be ready again, because the quorum needs two of the three.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: server
spec:
  maxUnavailable: 1
  # An unready pod may still be a voter that the quorum needs.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/component: server
