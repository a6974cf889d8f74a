# A load from inside the cluster: kubectl apply -k k8s/load-test, then kubectl logs -f job/kvnode-load-test.
# The last line of the log is the result as JSON. More load than one client makes: raise `parallelism`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - job.yaml
labels:
  - pairs:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
    includeTemplates: true
images:
  - name: kvnode
    newName: kvnode
    newTag: 0.3.0-dev
