# Optional objects, rendered without the --api-versions flags for their APIs.
metrics:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
httpRoute:
  enabled: true
  parentRefs: [{name: gateway}]
