# Every kind of Job, with the labels, limits and scheduling that a quota, a service mesh and a PriorityClass require.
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
