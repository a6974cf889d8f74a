# The same on a cluster without these APIs: nothing is made, and NOTES says so.
metrics:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
httpRoute:
  enabled: true
  parentRefs: [{name: gateway}]
