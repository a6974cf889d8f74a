# A StatefulSet with storage from an NFS provisioner. It demonstrates ordered pod names, claims that outlive their pods,
# and a staged rollout with `partition`.
#
#   kubectl apply -k k8s/examples/web-storage
#   kubectl rollout status statefulset web
#   kubectl get pods -l app=web                                     # web-0, web-1, web-2
#   kubectl exec web-0 -- kvnode kv put index.html '<h1>web</h1>'
#   kubectl delete pod web-0
#   until kubectl get pod web-0; do sleep 1; done                   # the controller recreates it
#   kubectl wait --for=condition=Ready pod/web-0 --timeout 5m
#   kubectl exec web-0 -- kvnode kv get index.html                  # still there
#   kubectl patch statefulset web --type merge -p '{"spec":{"updateStrategy":{"rollingUpdate":null}}}'
#
# Without a provisioner, use volumes-by-hand.yaml. Follow the steps in its comment first.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [web.yaml]
images:
  - name: kvnode
    newTag: 0.11.0-dev
