# A claim for each pod from a StorageClass that an NFS provisioner serves. Change the class to yours.
# Read "Network file systems" in docs/operations/kubernetes.md first: an NFS server that answers before it has synced loses
# what kvnode has confirmed.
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
