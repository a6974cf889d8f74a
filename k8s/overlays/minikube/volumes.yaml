# One host directory per pod, bound to that pod's claim with `claimRef`. With Retain, deleting a claim keeps the
# directory. To reuse the volume afterwards, remove its `spec.claimRef.uid`.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: kvnode-0
    spec:
      storageClassName: kvnode-by-hand
      capacity:
        storage: 1Gi
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath:
        path: /data/kvnode-0
        type: DirectoryOrCreate
      claimRef:
        namespace: default
        name: data-kvnode-0
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: kvnode-1
    spec:
      storageClassName: kvnode-by-hand
      capacity:
        storage: 1Gi
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath:
        path: /data/kvnode-1
        type: DirectoryOrCreate
      claimRef:
        namespace: default
        name: data-kvnode-1
  - apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: kvnode-2
    spec:
      storageClassName: kvnode-by-hand
      capacity:
        storage: 1Gi
      accessModes: [ReadWriteOnce]
      persistentVolumeReclaimPolicy: Retain
      hostPath:
        path: /data/kvnode-2
        type: DirectoryOrCreate
      claimRef:
        namespace: default
        name: data-kvnode-2
