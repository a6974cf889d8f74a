# Extends post-and-get: each pod discovers its peers through SRV records and shows the data on all of them. Apply it on
# top of that example or by itself.
#
#   kubectl apply -k k8s/examples/post-and-get-peers
#   kubectl rollout status statefulset kubia
#   kubectl proxy &
#   api=localhost:8001/api/v1/namespaces/default
#   curl --retry 6 --retry-connrefused -X POST -d 'The sun is shining' $api/services/kubia-public/proxy/
#   curl $api/services/kubia-public/proxy/             # a line for each pod, all with the same text
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../post-and-get]
patches:
  - target: {kind: StatefulSet, name: kubia}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --root-pods}
