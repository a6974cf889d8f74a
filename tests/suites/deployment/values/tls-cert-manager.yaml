tls:
  enabled: true
  source: certManager
  verifyClients: true
  extraNames: [kv.example]
  certManager:
    issuerRef:
      name: internal
      kind: ClusterIssuer
peerSecret:
  existingSecret: kv-peers
  key: token
metrics:
  podMonitor:
    enabled: true
backup:
  enabled: true
  existingClaim: backups
restore:
  enabled: true
  existingClaim: backups
  file: kv-20260101T000000Z.snap
