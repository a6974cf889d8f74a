apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kvnode-tls
spec:
  secretName: kvnode-tls
  issuerRef:
    name: kvnode
    kind: Issuer
    group: cert-manager.io
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  # The pods also connect to each other as clients.
  usages: [digital signature, server auth, client auth]
  # These names assume the namespace "kvnode".
  dnsNames:
    - localhost
    - kvnode
    - kvnode.kvnode
    - kvnode.kvnode.svc
    - kvnode.kvnode.svc.cluster.local
    - "*.kvnode-headless.kvnode"
    - "*.kvnode-headless.kvnode.svc"
    - "*.kvnode-headless.kvnode.svc.cluster.local"
  ipAddresses: ["127.0.0.1", "::1"]
