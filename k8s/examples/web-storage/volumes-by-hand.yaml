# Any claim can bind to any of these volumes. Create the directories on the host first:
#   install -d -o 10001 -g 10001 /data/web-0 /data/web-1 /data/web-2
# `Retain` keeps the files when a claim is deleted; `Recycle` would wipe them for the next claim.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: web-0
    spec:
      storageClassName: managed-nfs-storage
      capacity: {storage: 1Gi}
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath: {path: /data/web-0, type: Directory}
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: web-1
    spec:
      storageClassName: managed-nfs-storage
      capacity: {storage: 1Gi}
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath: {path: /data/web-1, type: Directory}
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: web-2
    spec:
      storageClassName: managed-nfs-storage
      capacity: {storage: 1Gi}
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath: {path: /data/web-2, type: Directory}
