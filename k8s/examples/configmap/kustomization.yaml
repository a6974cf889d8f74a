# Creates ConfigMaps from literals, files and an env file, and uses them as environment variables, arguments and files.
# A ConfigMap is limited to 1 MiB and does not notify applications of changes, so a Job copies the data into kvnode,
# which has neither limitation.
#
#   kubectl apply -k k8s/examples/configmap
#   kubectl rollout status statefulset config
#   kubectl wait --for=delete job/config-import --timeout 5m
#   kubectl exec config-0 -- kvnode kv get --recurse app/
#
# Run the same commands after an edit. The import deletes no keys. If the Job has not finished, delete it first.
# After you correct a wrong setting, also run `kubectl delete pod config-0`: this StatefulSet does not update a crashing pod.
# The Job deletes itself, so remove the example with `kubectl delete -k k8s/examples/configmap --ignore-not-found`.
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
    newTag: 0.11.0-dev
