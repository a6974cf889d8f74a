# People sign in with their company accounts. Each team gets the keys under teams/NAME/, and administrators get everything.
# Follow docs/operations/sign-in.md, and change the lines marked CHANGE. The groups are in Keycloak's format.
#
# Every node needs these settings. Without the last one, a team can release the locks of other teams.
#
#   --acl-enabled --acl-default-policy=deny

Templates:
  - TemplateName: team
    Description: The keys, the service and the locks of one team
    Template: |
      key_prefix "teams/{{.Name}}/" { policy = "write" }
      key_prefix "shared/"          { policy = "read" }
      service "{{.Name}}"           { policy = "write" }
      node_prefix ""                { policy = "read" }
      session_prefix ""             { policy = "write" }

Roles:
  - Name: administrators
    Policies: [{Name: global-management}]

AuthMethods:
  - Name: sso
    Type: oidc
    DisplayName: Example Inc.  # CHANGE
    MaxTokenTTL: 8h
    Config:
      OIDCDiscoveryURL: https://login.example.com  # CHANGE
      OIDCClientID: kvnode  # CHANGE
      OIDCClientSecret: '@/etc/kvnode/client-secret'  # an absolute path on the machine that applies this file
      OIDCScopes: [profile, email]
      AllowedRedirectURIs:
        - https://kv.example.com/ui/oidc/callback  # CHANGE
        - http://localhost:8550/oidc/callback
      ListClaimMappings: {groups: groups}

BindingRules:
  # The token gets the template once for each group that matches the pattern. The parentheses capture the team's name.
  - AuthMethod: sso
    BindType: templated-policy
    BindName: team
    BindVars: {Name: '${list.groups}'}
    BindPattern: '/([^/]+)'  # CHANGE
  # Create this group before you apply the file, so that nobody else can take its name.
  - AuthMethod: sso
    Selector: '"/kvnode-admins" in list.groups'  # CHANGE
    BindType: role
    BindName: administrators

Quotas:
  - {Prefix: teams/, MaxKeys: 100000, MaxBytes: 1GiB}
  - {Prefix: teams/shop/, MaxBytes: 50MiB}
