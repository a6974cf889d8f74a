# One ReadWriteMany claim with a directory per pod. The kubelet creates these directories as root with the parent's
# mode, and fsGroup has no effect on NFS. Make the parent writable on the server first, with `install -d -m 2770 -g
# 10001 /exports/kvnode` or `chmod 0777`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - claim.yaml
patches:
  - target: {kind: StatefulSet, name: kvnode}
    patch: |
      - op: remove
        path: /spec/volumeClaimTemplates
      - op: remove
        path: /spec/persistentVolumeClaimRetentionPolicy
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: data, persistentVolumeClaim: {claimName: kvnode-data}}
      - op: test
        path: /spec/template/spec/containers/0/volumeMounts/0/name
        value: data
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/0/subPathExpr
        value: $(POD_NAME)
  - target: {kind: Job, name: kvnode-secrets}
    patch: |
      - {op: test, path: /spec/template/spec/containers/0/env/1/name, value: KVNODE_CLAIM}
      - {op: replace, path: /spec/template/spec/containers/0/env/1/value, value: kvnode-data}
