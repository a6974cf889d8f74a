# The classic two-pod StatefulSet with 1 MiB volumes: POST some data, GET it, delete the pod, and GET it again.
#
#   kubectl apply -k k8s/examples/post-and-get
#   kubectl proxy &
#   api=localhost:8001/api/v1/namespaces/default
#   curl $api/pods/kubia-0/proxy/                      # You've hit kubia-0 … No data posted yet
#   curl -X POST -d 'Hey there!' $api/pods/kubia-0/proxy/
#   curl $api/pods/kubia-0/proxy/                      # Data stored on this pod: Hey there!
#   kubectl delete pod kubia-0
#   curl $api/services/kubia-public/proxy/             # still there, on every pod: they hold the same data
#   kubectl scale statefulset kubia --replicas 3       # the third joins and gets the data
#
# --root-key=note maps / to the key "note", which is also available at /kv/note. The web UI is at /ui/. A two-node
# cluster tolerates no failure, because the quorum needs both nodes. Tolerating a failure takes three.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubia.yaml]
images:
  - name: kvnode
    newTag: 0.3.0-dev
