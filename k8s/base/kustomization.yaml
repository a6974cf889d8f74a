# A three-node cluster with ACLs and a peer secret. A test checks that it matches `helm template kvnode
# helm/kvnode` with default values. Use an overlay, or apply it directly: kubectl apply -k k8s/base
# To upgrade a cluster without ACLs, add one of the components acl-warn, acl-deny and acl-disabled.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - serviceaccount.yaml
  - role.yaml
  - configmap.yaml
  - service-headless.yaml
  - service.yaml
  - statefulset.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
  - acl.yaml
  - secrets.yaml
  - peer-secret.yaml
labels:
  - pairs:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
images:
  # There is no public image yet. Build one from the Dockerfile, push it, and set its name here or in an overlay.
  - name: kvnode
    newName: kvnode
    newTag: 0.11.0-dev
