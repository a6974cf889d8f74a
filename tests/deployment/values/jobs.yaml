# Every Job there is, with labels, limits and places of their own; a quota, a mesh and a class for pods that run once.
jobs:
  labels: {team: stores}
  annotations: {argocd.argoproj.io/sync-wave: "1"}
  podLabels: {sidecar.istio.io/inject: "true"}
  podAnnotations: {example.com/why: backup}
  resources: {limits: {cpu: 500m, memory: 512Mi}}
  priorityClassName: batch
  securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
  nodeSelector: {pool: batch}
  tolerations: [{key: batch, operator: Exists}]
commonLabels: {cost: "7"}
tls: {enabled: true}
peerSecret: {generate: true}
membership: {preUpgradeHook: true}
backup:
  enabled: true
  resources: {limits: {memory: 1Gi}}
  upload: {image: rclone, args: [copy, /backup, "s3:bucket"]}
restore: {enabled: true, existingClaim: old}
