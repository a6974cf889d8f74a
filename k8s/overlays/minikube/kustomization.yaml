# A single host with statically provisioned volumes:
#
#   make image TO=minikube
#   kubectl apply -k k8s/overlays/minikube
#   kubectl port-forward svc/kvnode 8500
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - volumes.yaml
patches:
  - target: {kind: StatefulSet, name: kvnode}
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: kvnode-by-hand
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 512Mi}}
  - path: owner.yaml
images:
  - name: kvnode
    newTag: 0.11.0-dev
