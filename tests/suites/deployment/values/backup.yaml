backup:
  enabled: true
  schedule: "@daily"
  timeZone: Europe/Berlin
  keep: 3
  size: 1Gi
  encryption:
    recipients:
      - age177tpul93ekpsgzv9cnvzcdvcym2903xg7snfhg3vg000xgfy9ymqe4ncaf
  upload:
    image: docker.io/rclone/rclone:1.68
    args: [copy, /backup, "s3:bucket/kvnode"]
    envFrom:
      - secretRef: {name: rclone}
restore:
  enabled: true
  existingClaim: old-backups
  identity:
    existingSecret: backup-key
