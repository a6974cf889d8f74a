# For nfs-subdir-external-provisioner, which creates a directory with mode 0777 for each claim.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: kvnode-nfs
provisioner: k8s-sigs.io/nfs-subdir-external-provisioner
reclaimPolicy: Retain
mountOptions:
  # Wait for the server instead of failing a write, which would stop the node.
  - hard
  - nfsvers=4.1
parameters:
  pathPattern: ${.PVC.namespace}/${.PVC.name}
  onDelete: retain
