readReplicas:
  enabled: true
  size: 2Gi
  resources:
    requests: {cpu: 200m, memory: 256Mi}
  autoscaling:
    enabled: true
    maxReplicas: 8
    behavior:
      scaleDown: {stabilizationWindowSeconds: 600}
tls:
  enabled: true
metrics:
  serviceMonitor:
    enabled: true
