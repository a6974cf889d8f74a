# Set the server and the path, or remove the volume and use a StorageClass.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: kvnode-data
spec:
  capacity:
    storage: 3Gi
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: ""
  mountOptions: [hard, nfsvers=4.1]
  nfs:
    server: nfs.example
    path: /exports/kvnode
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvnode-data
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: kvnode-data
  resources:
    requests:
      storage: 3Gi
