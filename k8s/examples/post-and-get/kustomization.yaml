# POST some data, GET it back, delete the pod, GET it again: the classic StatefulSet of two with 1 MiB each.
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
# --root-key=note makes / stand for the key "note", which is also at /kv/note. The web page is at /ui/.
# Two nodes survive no failure: both are needed for a majority. Three are the least that do.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubia.yaml]
images:
  - name: kvnode
    newTag: 0.3.0-dev
