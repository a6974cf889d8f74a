# Three kvnode nodes: what `helm template kvnode helm/kvnode` gives with its defaults, by hand and with the reasons.
# A test holds the two against each other. Use an overlay, or this: kubectl apply -k k8s/base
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
  # There is no public image yet: build it from the Dockerfile, push it, and name it here or in an overlay.
  - name: kvnode
    newName: kvnode
    newTag: 0.3.0-dev
