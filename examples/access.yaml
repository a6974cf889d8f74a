# Gives every team the keys under teams/NAME/, with one template and one binding rule. A new team needs no change here.
# Replace the provider's address and the audience with yours. docs/operations/teams.md explains the file.
#
#   kvnode acl apply --dry-run examples/access.yaml
#   kvnode acl apply --owner platform --prune examples/access.yaml

Policies:
  - Name: operators
    Description: Inspect and maintain the cluster
    Rules: |
      operator = "write"
      agent_prefix "" { policy = "read" }
      node_prefix ""  { policy = "read" }

Templates:
  - TemplateName: team
    Description: The keys and the service of one team
    Template: |
      key_prefix "teams/{{.Name}}/" { policy = "write" }
      key_prefix "shared/"          { policy = "read" }
      service "{{.Name}}"           { policy = "write" }
      session_prefix ""             { policy = "write" }

Roles:
  - Name: operators
    Policies: [{Name: operators}]

AuthMethods:
  - Name: company
    Type: jwt
    MaxTokenTTL: 8h
    Config:
      OIDCDiscoveryURL: https://login.example.com
      BoundAudiences: [kvnode]
      ListClaimMappings: {groups: groups}

BindingRules:
  # The token gets the template once for each group.
  - AuthMethod: company
    BindType: templated-policy
    BindName: team
    BindVars: {Name: "${list.groups}"}
  - AuthMethod: company
    Selector: '"platform" in list.groups'
    BindType: role
    BindName: operators

Quotas:
  - {Prefix: teams/, MaxKeys: 100000, MaxBytes: 1GiB}
  - {Prefix: teams/shop/, MaxBytes: 50MiB}
