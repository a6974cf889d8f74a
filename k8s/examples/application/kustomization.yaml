# A Node.js application that uses a production release from another namespace. It needs the ConfigMap kvnode-ca and
# the Secret kvnode-token; docs/operations/kubernetes/application.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [notes.yaml]
configMapGenerator:
  - name: notes-source
    files: [app.mjs]
