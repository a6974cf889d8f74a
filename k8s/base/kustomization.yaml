# A three-node cluster. A test checks that it matches `helm template kvnode helm/kvnode` with default values. Use an
# overlay, or apply it directly: kubectl apply -k k8s/base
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
labels:
  - pairs:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
images:
  # There is no public image yet. Build one from the Dockerfile, push it, and set its name here or in an overlay.
  - name: kvnode
    newName: kvnode
    newTag: 0.10.0-dev
