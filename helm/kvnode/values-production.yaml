# A starting point for production: TLS, a peer secret, ACLs, backups and monitoring. It requires three hosts.
#
#   helm install kv helm/kvnode -n kv --create-namespace -f helm/kvnode/values-production.yaml --set image.repository=…
#
# Use it for a new release. A running one needs several steps to enable TLS and ACLs (docs/operations/kubernetes/tls.md).

resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}

persistence:
  perPod:
    size: 10Gi

# Never run two voters on one host.
spread:
  hosts: hard

# A Job creates the CA and the certificate, and a CronJob renews the certificate.
tls:
  enabled: true

peerSecret:
  generate: true

# Requests without a token are denied. Add your teams' and applications' permissions here (docs/operations/teams.md).
acl:
  enabled: true
  # For example, this gives the pods of each namespace the keys under teams/NAMESPACE/:
  # templates:
  #   - {TemplateName: namespace-keys, Template: 'key_prefix "teams/{{.Name}}/" { policy = "write" }'}
  # kubernetes:
  #   enabled: true
  #   bindingRules:
  #     - {BindType: templated-policy, BindName: namespace-keys, BindVars: {Name: '${serviceaccount.namespace}'}}
  # `oidc` lets people sign in with their company accounts (docs/operations/sign-in.md).

# Nightly snapshots, each tested with a restore. Set `s3` to store them outside the Kubernetes cluster.
backup:
  enabled: true
  verify: true
  size: 50Gi
  # Snapshots contain every value. To encrypt them, list public keys from `age-keygen`; see docs/operations/backup.md.
  encryption:
    recipients: []

# The ServiceMonitor and the alerts require the Prometheus Operator.
metrics:
  serviceMonitor:
    enabled: true
  prometheusRule:
    enabled: true
  dashboard:
    enabled: true
