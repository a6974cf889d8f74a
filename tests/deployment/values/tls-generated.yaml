# TLS and a secret among peers, both made by the Job.
tls:
  enabled: true
peerSecret:
  generate: true
metrics:
  serviceMonitor:
    enabled: true
