# A ConfigMap as a configuration centre, in every way there is: made from literals, files, a folder's files and an env
# file; used as environment, as arguments and as files. It ends at 1 MiB, and nobody hears of a change: the Job copies it
# into kvnode, where neither is so.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [node.yaml, import.yaml]
configMapGenerator:
  - name: node-literals
    literals:
      - datacenter=blue
      - log-format=json
  - name: node-settings
    files:
      - settings/10-logs.toml
      - settings/20-limits.json
  - name: app-env
    envs: [app.env]
  - name: app-files
    files: [files/app.toml]
images:
  - name: kvnode
    newTag: 0.3.0-dev
