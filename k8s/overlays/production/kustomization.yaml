# Production setup: pods on three hosts in three zones (required), the restricted Pod Security Standard, TLS from
# cert-manager, and metrics. Adjust the StorageClass, the sizes, the Issuer and the image.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kvnode
resources:
  - namespace.yaml
  - priorityclass.yaml
  - ../../base
components:
  - ../../components/monitoring
  - ../../components/tls
patches:
  - path: statefulset.yaml
  - target: {kind: StatefulSet, name: kvnode}
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: fast-ssd
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 20Gi
      # Never let two pods mount the same volume, even after a host failure.
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/accessModes
        value: [ReadWriteOncePod]
      - op: test
        path: /spec/template/spec/topologySpreadConstraints/1/topologyKey
        value: topology.kubernetes.io/zone
      - op: replace
        path: /spec/template/spec/topologySpreadConstraints/1/whenUnsatisfiable
        value: DoNotSchedule
  - target: {kind: NetworkPolicy, name: kvnode}
    patch: |
      # Allow HTTP only from the Jobs, from labeled namespaces and from Prometheus.
      - op: test
        path: /spec/ingress/1/ports/0/port
        value: 8500
      - op: add
        path: /spec/ingress/1/from
        value:
          - podSelector: {matchLabels: {app.kubernetes.io/name: kvnode, app.kubernetes.io/instance: kvnode}}
          - namespaceSelector: {matchLabels: {kvnode/client: "true"}}
          - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  - target: {kind: ServiceMonitor, name: kvnode}
    patch: |
      - {op: add, path: /spec/endpoints/0/scheme, value: https}
      - op: add
        path: /spec/endpoints/0/tlsConfig
        value: {serverName: kvnode.kvnode.svc, ca: {secret: {name: kvnode-tls, key: ca.crt}}}
images:
  - name: kvnode
    newName: registry.example/kvnode
    newTag: 0.11.0-dev
