apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
spec:
  template:
    spec:
      priorityClassName: kvnode
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvnode
                  app.kubernetes.io/instance: kvnode
                  app.kubernetes.io/component: server
      containers:
        - name: kvnode
          # Equal memory request and limit, so that the pod is not evicted first under memory pressure.
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
