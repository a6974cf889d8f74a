# The NFS claim that all pods share. Its directory must be world-writable, because the image does not run as root and
# the subdirectories that the kubelet creates inherit its mode.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: consul
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteMany]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: ""
  nfs:
    server: nfs.example
    path: /exports/consul
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: consul
  resources:
    requests: {storage: 10Gi}
