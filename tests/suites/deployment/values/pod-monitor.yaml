metrics:
  podMonitor:
    enabled: true
    relabelings:
      - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: host}
    metricRelabelings:
      - {action: drop, sourceLabels: [__name__], regex: python_.*}
