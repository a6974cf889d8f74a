# Generates load inside the cluster: kubectl apply -k k8s/load-test, then kubectl logs -f job/kvnode-load-test. The last
# log line is the result as JSON. For more load than one client can generate, raise `parallelism`.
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
