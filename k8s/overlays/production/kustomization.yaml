# Three zones, three hosts, or it does not start; the restricted Pod Security Standard; TLS by cert-manager; metrics.
# Change the StorageClass, the sizes, the Issuer and the image to yours.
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
      # One pod at a time on a volume, whatever happens to a node.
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
      # HTTP only for namespaces that say so, and for Prometheus.
      - op: test
        path: /spec/ingress/1/ports/0/port
        value: 8500
      - op: add
        path: /spec/ingress/1/from
        value:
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
    newTag: 0.3.0-dev
