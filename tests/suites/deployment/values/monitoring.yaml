metrics:
  serviceMonitor: {enabled: true, interval: 15s, scrapeTimeout: 5s, labels: {release: prometheus}}
  prometheusRule:
    enabled: true
    labels: {release: prometheus}
    alertLabels: {team: platform}
    disabled: [KvnodeEvenVoters]
    extraRules:
      - {record: "kvnode:keys", expr: max(kvnode_store_keys)}
  dashboard: {enabled: true, annotations: {grafana_folder: Stores}}
