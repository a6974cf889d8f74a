# ACLs with Kubernetes and OIDC logins, and tokens for every Job and for Prometheus.
acl:
  enabled: true
  policies: [{Name: shop, Rules: 'key_prefix "shop/" { policy = "write" }'}]
  roles: [{Name: shop, Policies: [{Name: shop}]}]
  kubernetes:
    enabled: true
    bindingRules: [{Selector: 'serviceaccount.namespace=="shop"', BindType: role, BindName: shop}]
  oidc:
    enabled: true
    discoveryURL: https://login.example:8443/realms/staff
    clientID: kvnode
    existingSecret: provider
    listClaimMappings: {groups: groups}
    extraConfig: {OIDCACRValues: [mfa]}
    bindingRules: [{Selector: '"shop" in list.groups', BindType: role, BindName: shop}]
backup: {enabled: true}
restore: {enabled: true, existingClaim: old}
membership: {preUpgradeHook: true}
metrics: {serviceMonitor: {enabled: true}}
