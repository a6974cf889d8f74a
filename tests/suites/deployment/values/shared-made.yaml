persistence:
  mode: shared
  shared: {storageClass: nfs-client, size: 12Gi}
