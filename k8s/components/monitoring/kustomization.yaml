# Requires the Prometheus Operator. The alerts and the dashboard are available only in the Helm chart.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - servicemonitor.yaml
