# Generates load for the cluster of k8s/base. For a Helm release, use the chart's `loadTest` values instead.
#
#   kubectl delete job kvnode-load-test --ignore-not-found --cascade=foreground    # a Job runs only once
#   kubectl apply -k k8s/load-test
#   until kubectl logs -f job/kvnode-load-test; do sleep 2; done                    # waits for the pod
#
# The log has the result as JSON. For more load than one client can generate, raise `parallelism`.
# To find the capacity, add the arguments --find-capacity and --threshold=p99<20ms. Each step takes --duration.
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
    newTag: 0.11.0-dev
