# An application that gets its configuration from the store. An init container writes the files before it starts, a
# sidecar keeps them up to date, and `kvnode exec --watch` restarts it when its environment variables change.
#
#   kubectl apply -k k8s/base && kubectl apply -k k8s/examples/configuration
#   kubectl rollout status statefulset kvnode
#   kubectl exec kvnode-0 -- kvnode kv import --prefix shop/ files/motd=hello env/COLOUR=blue
#   kubectl rollout status deployment shop
#   kubectl logs deployment/shop -c shop -f &
#   kubectl exec kvnode-0 -- kvnode kv put shop/env/COLOUR green
#
# The init container fails and is retried until the keys exist.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [shop.yaml]
images:
  - name: kvnode
    newTag: 0.11.0-dev
