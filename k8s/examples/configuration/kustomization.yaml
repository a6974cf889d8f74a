# A program that gets its configuration from the store: an init container writes the files before it starts, a sidecar
# keeps them current, and kvnode exec --watch starts it again when its variables change.
#
#   kubectl apply -k k8s/base && kubectl apply -k k8s/examples/configuration
#   kubectl exec kvnode-0 -- kvnode kv import --prefix shop/ files/motd=hello env/COLOUR=blue
#   kubectl logs deployment/shop -c shop -f
#   kubectl exec kvnode-0 -- kvnode kv put shop/env/COLOUR green
#
# Until there are keys, the init container fails and is tried again.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [shop.yaml]
images:
  - name: kvnode
    newTag: 0.3.0-dev
