# One claim per pod from an NFS provisioner. Change the StorageClass to yours. Read "Network file systems" in
# docs/operations/kubernetes/platforms.md first: an NFS server that responds before it has synced can lose acknowledged writes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - storageclass.yaml
patches:
  - target: {kind: StatefulSet, name: kvnode}
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: kvnode-nfs
