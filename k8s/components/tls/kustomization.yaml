# TLS on both ports, with certificates from cert-manager. Set your Issuer in certificate.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - certificate.yaml
patches:
  - target: {kind: StatefulSet, name: kvnode}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-cert-file=/etc/kvnode/tls/tls.crt}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-key-file=/etc/kvnode/tls/tls.key}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-ca-file=/etc/kvnode/tls/ca.crt}
      # Otherwise a Consul file with ports.https would make this port plain.
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --tls-http=true}
      - {op: add, path: /spec/template/spec/containers/0/startupProbe/httpGet/scheme, value: HTTPS}
      - {op: add, path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme, value: HTTPS}
      - {op: add, path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme, value: HTTPS}
      # For `kubectl exec … kvnode members`.
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_HTTP_ADDR, value: "https://localhost:8500"}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_CACERT, value: /etc/kvnode/tls/ca.crt}}
      # Mount the directory, not single files, so that the node sees updates to the Secret without a restart.
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: tls, mountPath: /etc/kvnode/tls, readOnly: true}}
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: tls, secret: {secretName: kvnode-tls}}}
  - target: {kind: Job, name: kvnode-acl}
    patch: |
      - {op: test, path: /spec/template/spec/containers/0/env/0/name, value: CONSUL_HTTP_ADDR}
      - {op: replace, path: /spec/template/spec/containers/0/env/0/value, value: "https://kvnode:8500"}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: CONSUL_CACERT, value: /etc/kvnode/tls/ca.crt}}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: tls, mountPath: /etc/kvnode/tls, readOnly: true}}
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: tls, secret: {secretName: kvnode-tls, items: [{key: ca.crt, path: ca.crt}]}}
  - target: {kind: CronJob, name: kvnode-peer-secret}
    patch: |
      - {op: test, path: /spec/jobTemplate/spec/template/spec/containers/0/env/0/name, value: CONSUL_HTTP_ADDR}
      - {op: replace, path: /spec/jobTemplate/spec/template/spec/containers/0/env/0/value, value: "https://kvnode:8500"}
      - {op: add, path: /spec/jobTemplate/spec/template/spec/containers/0/env/-, value: {name: CONSUL_CACERT, value: /etc/kvnode/tls/ca.crt}}
      - {op: add, path: /spec/jobTemplate/spec/template/spec/containers/0/volumeMounts/-, value: {name: tls, mountPath: /etc/kvnode/tls, readOnly: true}}
      - op: add
        path: /spec/jobTemplate/spec/template/spec/volumes/-
        value: {name: tls, secret: {secretName: kvnode-tls, items: [{key: ca.crt, path: ca.crt}]}}
