# Lets kvnode preempt the workloads that depend on it.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: kvnode
value: 1000000
description: kvnode, on which other workloads depend.
