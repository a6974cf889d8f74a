tls:
  enabled: true
  source: existingSecret
  existingSecret: kv-certificate
  http: false
