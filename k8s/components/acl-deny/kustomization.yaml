# Confirms the ACLs of the base for a cluster that has run without them. Requests without a token are denied as soon as
# each pod is replaced, so begin with acl-warn if the cluster has clients.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: kvnode}
      spec:
        template:
          spec:
            containers:
              - name: kvnode
                env:
                  - {name: KVNODE_STARTUP_ERROR, $patch: delete}
  - target: {kind: Job, name: kvnode-secrets}
    patch: |
      # The argument --lockout-error follows this one.
      - {op: test, path: /spec/template/spec/containers/0/args/4, value: --peer-secret-key=secret}
      - {op: remove, path: /spec/template/spec/containers/0/args/5}
