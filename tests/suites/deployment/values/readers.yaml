readReplicas:
  enabled: true
  replicas: 2
  mode: ephemeral
leaderService:
  enabled: true
metrics:
  podMonitor:
    enabled: true
