# The classic StatefulSet with 1 MiB volumes: POST some data, GET it, delete the pod, and GET it again.
#
#   kubectl apply -k k8s/examples/post-and-get
#   kubectl rollout status statefulset kubia
#   kubectl proxy &
#   api=localhost:8001/api/v1/namespaces/default
#   curl --retry 6 --retry-connrefused $api/pods/kubia-0/proxy/    # You've hit kubia-0 … No data posted yet
#   curl -X POST -d 'Hey there!' $api/pods/kubia-0/proxy/
#   curl $api/pods/kubia-0/proxy/                      # Data stored on this pod: Hey there!
#   kubectl delete pod kubia-0
#   curl $api/services/kubia-public/proxy/             # still there, on every pod: they hold the same data
#   kubectl scale statefulset kubia --replicas 5       # the new pods join and get the data
#
# --root-key=note maps / to the key "note", which is also available at /kv/note. The web UI is at /ui/. There are
# three pods, because the quorum of a two-node cluster needs both, and the GET would fail while one is deleted.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubia.yaml]
images:
  - name: kvnode
    newTag: 0.11.0-dev
