fullnameOverride: store
commonLabels: {team: platform}
commonAnnotations: {contact: platform@example.org}
podLabels: {sidecar: "no"}
podAnnotations: {note: here}
clusterDomain: cluster.test
image: {repository: "registry.example:5000/kv/kvnode", digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000", pullPolicy: Always, pullSecrets: [{name: registry}]}
serviceAccount: {name: store-account, annotations: {who: me}}
ports: {http: 9500, raft: 9300}
headlessService: {annotations: {a: b}}
