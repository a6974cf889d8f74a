persistence:
  mountPath: /var/lib/kvnode
  perPod:
    storageClass: "-"
    size: 20Gi
    accessModes: [ReadWriteOncePod]
    annotations: {backup/policy: daily}
    labels: {tier: store}
    selector: {matchLabels: {disk: fast}}
    retention: {whenDeleted: Delete, whenScaled: Delete}
