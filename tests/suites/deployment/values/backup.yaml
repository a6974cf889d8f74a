backup:
  enabled: true
  schedule: "@daily"
  timeZone: Europe/Berlin
  keep: 3
  size: 1Gi
  upload:
    image: docker.io/rclone/rclone:1.68
    args: [copy, /backup, "s3:bucket/kvnode"]
    envFrom:
      - secretRef: {name: rclone}
restore:
  enabled: true
  existingClaim: old-backups
