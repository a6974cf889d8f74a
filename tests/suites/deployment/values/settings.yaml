settings:
  log_level: debug
  value_bytes_max: 1MiB
  uncommitted_bytes_max: 134217728
  shutdown_s: 30s
  dns_servers: [10.96.0.10]
extraArgs: [--log-format=json]
extraEnv:
  - {name: KVNODE_DATACENTER, value: "{{ .Release.Namespace }}"}
extraEnvFrom:
  - secretRef: {name: kvnode-env}
acl:
  enabled: true
peerSecret:
  generate: true
terminationGracePeriodSeconds: 90
