apiVersion: v1
data:
  access.json: "{\n  \"Policies\": [\n    {\n      \"Description\": \"For helm test, the load test and scaling down\",\n      \"Name\":
    \"kvnode-jobs\",\n      \"Rules\": \"key_prefix \\\"helm-test/\\\" { policy = \\\"write\\\" }\\nkey_prefix \\\"load-test/\\\"
    { policy = \\\"write\\\" }\\nnode_prefix \\\"\\\" { policy = \\\"read\\\" }\\noperator = \\\"write\\\"\\n\"\n    },\n
    \   {\n      \"Description\": \"For Prometheus\",\n      \"Name\": \"kvnode-metrics\",\n      \"Rules\": \"agent_prefix
    \\\"\\\" { policy = \\\"read\\\" }\"\n    }\n  ],\n  \"Roles\": [],\n  \"Templates\": [],\n  \"Tokens\": [\n    {\n      \"Description\":
    \"kvnode-jobs\",\n      \"Policies\": [\n        {\n          \"Name\": \"kvnode-jobs\"\n        }\n      ],\n      \"SecretID\":
    \"@/etc/kvnode/acl/jobs\"\n    },\n    {\n      \"Description\": \"kvnode-metrics\",\n      \"Policies\": [\n        {\n
    \         \"Name\": \"kvnode-metrics\"\n        }\n      ],\n      \"SecretID\": \"@/etc/kvnode/acl/metrics\"\n    }\n
    \ ]\n}\n"
  application-policy.json: "{\n  \"Policies\": [\n    {\n      \"Description\": \"For applications\",\n      \"Name\": \"kvnode-applications-managed-by-helm\",\n
    \     \"Rules\": \"key_prefix \\\"\\\" { policy = \\\"write\\\" }\\nsession_prefix \\\"\\\" { policy = \\\"write\\\" }\\nservice_prefix
    \\\"\\\" { policy = \\\"write\\\" }\\nnode_prefix \\\"\\\" { policy = \\\"read\\\" }\\n\"\n    }\n  ]\n}\n"
  applications.json: "{\n  \"Tokens\": [\n    {\n      \"Description\": \"kvnode-applications\",\n      \"Policies\": [\n
    \       {\n          \"Name\": \"kvnode-applications-managed-by-helm\"\n        }\n      ],\n      \"SecretID\": \"@/etc/kvnode/application/token\"\n
    \   }\n  ]\n}\n"
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-acl
  namespace: default
---
apiVersion: v1
data:
  kvnode-0.toml: 'bootstrap_expect = 3

    '
  kvnode-1.toml: 'bootstrap_expect = 3

    '
  kvnode-2.toml: 'bootstrap_expect = 3

    '
kind: ConfigMap
metadata:
  annotations:
    kvnode/peer-secret: automatic
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-bootstrap
  namespace: default
---
apiVersion: v1
data:
  kvnode.json: "{\n \"title\": \"kvnode\",\n \"uid\": \"kvnode\",\n \"schemaVersion\": 39,\n \"version\": 1,\n \"editable\":
    true,\n \"tags\": [\n  \"kvnode\"\n ],\n \"time\": {\n  \"from\": \"now-1h\",\n  \"to\": \"now\"\n },\n \"refresh\": \"30s\",\n
    \"templating\": {\n  \"list\": [\n   {\n    \"name\": \"datasource\",\n    \"type\": \"datasource\",\n    \"query\": \"prometheus\",\n
    \   \"label\": \"Data source\"\n   },\n   {\n    \"name\": \"namespace\",\n    \"type\": \"query\",\n    \"datasource\":
    {\n     \"type\": \"prometheus\",\n     \"uid\": \"${datasource}\"\n    },\n    \"query\": \"label_values(kvnode_info,
    namespace)\",\n    \"refresh\": 2\n   },\n   {\n    \"name\": \"pod\",\n    \"type\": \"query\",\n    \"datasource\":
    {\n     \"type\": \"prometheus\",\n     \"uid\": \"${datasource}\"\n    },\n    \"query\": \"label_values(kvnode_info{namespace=\\\"$namespace\\\"},
    pod)\",\n    \"refresh\": 2,\n    \"includeAll\": true,\n    \"multi\": true,\n    \"allValue\": \".*\"\n   }\n  ]\n },\n
    \"panels\": [\n  {\n   \"id\": 1,\n   \"title\": \"Leaders\",\n   \"description\": \"Number of leaders. It should be 1,
    except during an election.\",\n   \"type\": \"stat\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"short\"\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\":
    {\n     \"calcs\": [\n      \"lastNotNull\"\n     ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n
    \   {\n     \"refId\": \"A\",\n     \"expr\": \"sum(kvnode_raft_is_leader{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n
    \    \"legendFormat\": \"\"\n    }\n   ]\n  },\n  {\n   \"id\": 2,\n   \"title\": \"Voters\",\n   \"description\": \"\",\n
    \  \"type\": \"stat\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\":
    {\n    \"x\": 4,\n    \"y\": 0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\":
    \"short\"\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\": {\n     \"calcs\": [\n      \"lastNotNull\"\n
    \    ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"max(kvnode_raft_voters{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n     \"legendFormat\": \"\"\n    }\n   ]\n
    \ },\n  {\n   \"id\": 3,\n   \"title\": \"Unreachable members\",\n   \"description\": \"\",\n   \"type\": \"stat\",\n
    \  \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\":
    8,\n    \"y\": 0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\"\n
    \   },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\": {\n     \"calcs\": [\n      \"lastNotNull\"\n
    \    ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"sum((kvnode_raft_members{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"} - 1 - kvnode_raft_peers_connected{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})
    * kvnode_raft_is_leader{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n     \"legendFormat\": \"\"\n    }\n   ]\n
    \ },\n  {\n   \"id\": 4,\n   \"title\": \"Keys\",\n   \"description\": \"\",\n   \"type\": \"stat\",\n   \"datasource\":
    {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 12,\n    \"y\":
    0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\"\n    },\n
    \   \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\": {\n     \"calcs\": [\n      \"lastNotNull\"\n
    \    ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"max(kvnode_store_keys{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n     \"legendFormat\": \"\"\n    }\n   ]\n
    \ },\n  {\n   \"id\": 5,\n   \"title\": \"Requests\",\n   \"description\": \"\",\n   \"type\": \"stat\",\n   \"datasource\":
    {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\":
    0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"reqps\"\n    },\n
    \   \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\": {\n     \"calcs\": [\n      \"lastNotNull\"\n
    \    ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"sum(rate(kvnode_http_client_requests_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n
    \    \"legendFormat\": \"\"\n    }\n   ]\n  },\n  {\n   \"id\": 6,\n   \"title\": \"Errors\",\n   \"description\": \"\",\n
    \  \"type\": \"stat\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\":
    {\n    \"x\": 20,\n    \"y\": 0,\n    \"w\": 4,\n    \"h\": 4\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\":
    \"reqps\"\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"reduceOptions\": {\n     \"calcs\": [\n      \"lastNotNull\"\n
    \    ]\n    },\n    \"colorMode\": \"value\"\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"sum(rate(kvnode_http_client_errors_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n     \"legendFormat\":
    \"\"\n    }\n   ]\n  },\n  {\n   \"id\": 25,\n   \"title\": \"Requests by kind\",\n   \"description\": \"Without probes
    and operator routes.\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 4,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"reqps\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"sum by (kind) (rate(kvnode_http_client_requests_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n
    \    \"legendFormat\": \"{{kind}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 9,\n   \"title\": \"Latency\",\n   \"description\":
    \"Without blocking queries, streams, probes and operator routes.\",\n   \"type\": \"timeseries\",\n   \"datasource\":
    {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\":
    4,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"s\",\n     \"min\":
    0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\":
    \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\":
    \"A\",\n     \"expr\": \"histogram_quantile(0.5, sum by (kind, le) (rate(kvnode_http_client_duration_seconds_bucket{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])))\",\n
    \    \"legendFormat\": \"{{kind}} p50\"\n    },\n    {\n     \"refId\": \"B\",\n     \"expr\": \"histogram_quantile(0.99,
    sum by (kind, le) (rate(kvnode_http_client_duration_seconds_bucket{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])))\",\n
    \    \"legendFormat\": \"{{kind}} p99\"\n    }\n   ]\n  },\n  {\n   \"id\": 7,\n   \"title\": \"Requests by node\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 4,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"reqps\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"sum by (pod, instance) (rate(kvnode_http_requests_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 8,\n   \"title\": \"Requests by route\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 11,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"reqps\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"sum by (route, method) (rate(kvnode_http_requests_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n
    \    \"legendFormat\": \"{{method}} {{route}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 26,\n   \"title\": \"Blocking queries
    and streams\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 11,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"sum(kvnode_http_blocking_queries{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n     \"legendFormat\": \"blocking
    queries\"\n    },\n    {\n     \"refId\": \"B\",\n     \"expr\": \"sum(kvnode_http_streams{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n
    \    \"legendFormat\": \"streams\"\n    }\n   ]\n  },\n  {\n   \"id\": 22,\n   \"title\": \"Connections\",\n   \"description\":
    \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n
    \  },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 11,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n
    \   \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_http_connections{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 23,\n   \"title\": \"Rejected requests\",\n
    \  \"description\": \"The node reached its limit on connections or concurrent requests.\",\n   \"type\": \"timeseries\",\n
    \  \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\":
    0,\n    \"y\": 18,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n
    \    \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n
    \    \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n
    \   {\n     \"refId\": \"A\",\n     \"expr\": \"rate(kvnode_http_rejected_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 27,\n   \"title\": \"Failed writes\",\n
    \  \"description\": \"Timeouts, and lost or missing leaders.\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n
    \   \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 18,\n
    \   \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"reqps\",\n     \"min\":
    0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\":
    \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\":
    \"A\",\n     \"expr\": \"rate(kvnode_raft_writes_failed_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 28,\n   \"title\": \"Pending requests\",\n
    \  \"description\": \"Waiting for a leader, a commit or the store.\",\n   \"type\": \"timeseries\",\n   \"datasource\":
    {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\":
    18,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\":
    0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\":
    \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\":
    \"A\",\n     \"expr\": \"kvnode_raft_requests_pending{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\":
    \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 10,\n   \"title\": \"Leader\",\n   \"description\": \"\",\n
    \  \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n
    \  \"gridPos\": {\n    \"x\": 0,\n    \"y\": 25,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_raft_is_leader{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 29,\n   \"title\": \"Leader changes
    per hour\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 25,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"increase(kvnode_raft_leader_changes_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[1h])\",\n     \"legendFormat\":
    \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 12,\n   \"title\": \"Time without a leader\",\n   \"description\":
    \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n
    \  },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 25,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n
    \   \"defaults\": {\n     \"unit\": \"s\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n
    \   \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_raft_leader_lost_seconds{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 13,\n   \"title\": \"Commits\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 32,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"ops\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"rate(kvnode_raft_commit_index{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 30,\n   \"title\": \"Commit latency
    (p99)\",\n   \"description\": \"Reported by the leader.\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\":
    \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 32,\n    \"w\": 8,\n
    \   \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"s\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"histogram_quantile(0.99, sum by (pod, instance, le) (rate(kvnode_raft_commit_duration_seconds_bucket{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])))\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 31,\n   \"title\": \"Log fsync latency
    (p99)\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 32,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"s\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"histogram_quantile(0.99, sum by (pod, instance, le) (rate(kvnode_log_sync_duration_seconds_bucket{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])))\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 14,\n   \"title\": \"Follower lag
    (entries)\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 39,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"kvnode_raft_follower_lag{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\": \"{{member}}\"\n
    \   }\n   ]\n  },\n  {\n   \"id\": 15,\n   \"title\": \"Entries committed but not applied\",\n   \"description\": \"\",\n
    \  \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n
    \  \"gridPos\": {\n    \"x\": 8,\n    \"y\": 39,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_raft_commit_index{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}
    - kvnode_raft_applied_index{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\": \"{{pod}} {{instance}}\"\n
    \   }\n   ]\n  },\n  {\n   \"id\": 16,\n   \"title\": \"Entries per log sync\",\n   \"description\": \"Group commit raises
    this above 1 when writes are concurrent.\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 39,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"rate(kvnode_raft_commit_index{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]) / rate(kvnode_log_syncs_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 32,\n   \"title\": \"Data size\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 46,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"bytes\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_store_size_bytes{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 17,\n   \"title\": \"Free disk space\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 46,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"bytes\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"kvnode_volume_free_bytes{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 33,\n   \"title\": \"Sessions and
    services\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 46,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"max(kvnode_store_sessions{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n     \"legendFormat\": \"sessions\"\n
    \   },\n    {\n     \"refId\": \"B\",\n     \"expr\": \"max(kvnode_catalog_services{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n
    \    \"legendFormat\": \"services\"\n    },\n    {\n     \"refId\": \"C\",\n     \"expr\": \"max(kvnode_catalog_service_instances{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n
    \    \"legendFormat\": \"instances\"\n    }\n   ]\n  },\n  {\n   \"id\": 34,\n   \"title\": \"Health checks\",\n   \"description\":
    \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n
    \  },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 53,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"max by (status) (kvnode_catalog_checks{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"})\",\n
    \    \"legendFormat\": \"{{status}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 35,\n   \"title\": \"Health check lateness (p99)\",\n
    \  \"description\": \"Delay from the scheduled time of a probe to its start.\",\n   \"type\": \"timeseries\",\n   \"datasource\":
    {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\":
    53,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"s\",\n     \"min\":
    0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\":
    \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\":
    \"A\",\n     \"expr\": \"histogram_quantile(0.99, sum by (pod, instance, le) (rate(kvnode_check_lateness_seconds_bucket{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])))\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 36,\n   \"title\": \"Health check
    backlog\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 53,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"kvnode_check_probes_waiting{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\": \"{{pod}} {{instance}}
    probes waiting\"\n    },\n    {\n     \"refId\": \"B\",\n     \"expr\": \"kvnode_check_results_unsaved{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}} results unsaved\"\n    }\n   ]\n  },\n  {\n   \"id\": 18,\n   \"title\":
    \"Peer round-trip time\",\n   \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\":
    \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 60,\n    \"w\": 8,\n
    \   \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"s\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"kvnode_peer_rtt_seconds{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\": \"{{pod}} {{instance}}:
    {{peer}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 19,\n   \"title\": \"Bytes sent to peers\",\n   \"description\": \"\",\n
    \  \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n   },\n
    \  \"gridPos\": {\n    \"x\": 8,\n    \"y\": 60,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"Bps\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"sum by (pod, instance) (rate(kvnode_peer_bytes_out_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval]))\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 24,\n   \"title\": \"Snapshots sent\",\n
    \  \"description\": \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\":
    \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 60,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\":
    {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\":
    {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\":
    \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"increase(kvnode_peers_snapshots_sent_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 20,\n   \"title\": \"Memory\",\n   \"description\":
    \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n
    \  },\n   \"gridPos\": {\n    \"x\": 0,\n    \"y\": 67,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"bytes\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"process_resident_memory_bytes{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 21,\n   \"title\": \"CPU\",\n   \"description\":
    \"\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n    \"uid\": \"${datasource}\"\n
    \  },\n   \"gridPos\": {\n    \"x\": 8,\n    \"y\": 67,\n    \"w\": 8,\n    \"h\": 7\n   },\n   \"fieldConfig\": {\n    \"defaults\":
    {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\": []\n   },\n   \"options\": {\n    \"legend\":
    {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n    \"tooltip\": {\n     \"mode\": \"multi\"\n
    \   }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\": \"rate(process_cpu_seconds_total{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}[$__rate_interval])\",\n
    \    \"legendFormat\": \"{{pod}} {{instance}}\"\n    }\n   ]\n  },\n  {\n   \"id\": 11,\n   \"title\": \"Term\",\n   \"description\":
    \"The Raft term increases with every election.\",\n   \"type\": \"timeseries\",\n   \"datasource\": {\n    \"type\": \"prometheus\",\n
    \   \"uid\": \"${datasource}\"\n   },\n   \"gridPos\": {\n    \"x\": 16,\n    \"y\": 67,\n    \"w\": 8,\n    \"h\": 7\n
    \  },\n   \"fieldConfig\": {\n    \"defaults\": {\n     \"unit\": \"short\",\n     \"min\": 0\n    },\n    \"overrides\":
    []\n   },\n   \"options\": {\n    \"legend\": {\n     \"displayMode\": \"list\",\n     \"placement\": \"bottom\"\n    },\n
    \   \"tooltip\": {\n     \"mode\": \"multi\"\n    }\n   },\n   \"targets\": [\n    {\n     \"refId\": \"A\",\n     \"expr\":
    \"kvnode_raft_term{namespace=\\\"$namespace\\\",pod=~\\\"$pod\\\"}\",\n     \"legendFormat\": \"{{pod}} {{instance}}\"\n
    \   }\n   ]\n  }\n ]\n}\n"
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    grafana_dashboard: '1'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-dashboard
  namespace: default
---
apiVersion: batch/v1
kind: CronJob
metadata:
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-backup
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 2
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      backoffLimit: 3
      template:
        metadata:
          annotations:
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            sidecar.istio.io/inject: 'false'
        spec:
          automountServiceAccountToken: false
          containers:
          - command:
            - sh
            - -euc
            - "# Save a snapshot, check it, then delete old snapshots. Nothing is deleted if the save or the check fails.\nif
              [ -n \"${S3_CA_CERT:-}\" ]; then\n    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\\n' \"$S3_CA_CERT\"
              > \"$AWS_CA_BUNDLE\"\nfi\nif [ -n \"${RECIPIENTS:-}\" ]; then\n    recipients=$(mktemp)\n    printf '%s\\n'
              \"$RECIPIENTS\" > \"$recipients\"\n    set -- --recipients-file \"$recipients\"\nfi\nif [ -n \"${S3_URL:-}\"
              ]; then\n    exec kvnode snapshot save ${TIMEOUT:+--timeout \"$TIMEOUT\"} ${VERIFY:+--verify} \"$@\" --source
              \"$NAME.$NAMESPACE\" \\\n        --keep \"$KEEP\" --keep-days \"${KEEP_DAYS:-0}\" \"$S3_URL\"\nfi\n# Other releases
              may share the claim, so the file's name includes the namespace.\nexport LC_ALL=C\nfile=/backup/$NAME-$(date
              -u +%Y%m%dT%H%M%SZ).$NAMESPACE.snap\nif [ -n \"${RECIPIENTS:-}\" ]; then\n    # This Job cannot decrypt the
              file. The save has checked the snapshot before encrypting it.\n    summary=$(kvnode snapshot save ${TIMEOUT:+--timeout
              \"$TIMEOUT\"} ${VERIFY:+--verify} \"$@\" --output json \"$file.part\")\nelse\n    kvnode snapshot save ${TIMEOUT:+--timeout
              \"$TIMEOUT\"} ${VERIFY:+--verify} \"$file.part\"\n    summary=$(kvnode snapshot inspect \"$file.part\")\nfi\nprintf
              '%s\\n' \"$summary\"\nmv \"$file.part\" \"$file\"\n# List the files whose timestamp is followed by a pattern,
              the oldest first.\nnamed() { ls -1d \"/backup/$NAME\"-* | grep -E \"^/backup/$NAME-[0-9]{8}T[0-9]{6}Z$1\\$\";
              }\nown=\"\\.$NAMESPACE\\.snap\"\n# Chart 0.2.0 omitted the namespace. Its snapshots count as this release's
              if the claim shows no sign of a second release with this\n# name. That is decided from the second backup on,
              so that such a release had the time to save one.\nwriters=$(named '.*\\.snap' | sed 's/.*Z//' | uniq | xargs)\nif
              [ \"$writers\" = \".snap .$NAMESPACE.snap\" ] && [ \"$(named \"$own\" | wc -l)\" -gt 1 ]; then\n    own=\"(\\.$NAMESPACE)?\\.snap\"\nfi\nnamed
              \"$own\\.part\" | xargs rm -f\n# Never delete the new snapshot, even if a wrong clock gave other snapshots a
              later timestamp.\nothers() { named \"$own\" | grep -vxF \"$file\" | sort -r; }\nif [ \"$KEEP\" -gt 0 ]; then\n
              \   others | tail -n \"+$KEEP\" | xargs rm -f\nfi\nif [ \"${KEEP_DAYS:-0}\" -gt 0 ]; then\n    # The snapshot's
              ID ends with the cluster's time. The earlier clock counts, so that one wrong clock deletes nothing.\n    now=$({
              date +%s; printf '%s\\n' \"$summary\" | sed -nE 's/^ *(ID|\"id\").*-([0-9]{10})[0-9]{3}[\", ]*$/\\2/p'; } |
              sort -n | head -n 1)\n    limit=/backup/$NAME-$(date -u -d \"@$((now - 86400 * KEEP_DAYS))\" +%Y%m%dT%H%M%SZ)\n
              \   others | while read -r old; do [ \"$(printf '%s\\n' \"$old\" \"$limit\" | sort | head -n 1)\" = \"$limit\"
              ] || rm -f \"$old\"; done\nfi\nnamed \"$own\" | xargs ls -l\n"
            env:
            - name: CONSUL_HTTP_ADDR
              value: https://kvnode:8500
            - name: CONSUL_CACERT
              value: /etc/kvnode/tls/ca.crt
            - name: CONSUL_HTTP_TOKEN
              valueFrom:
                secretKeyRef:
                  key: management
                  name: kvnode-acl
            - name: TIMEOUT
              value: '3600'
            - name: KEEP
              value: '14'
            - name: VERIFY
              value: 'true'
            - name: NAME
              value: kvnode
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: save
            resources:
              limits:
                memory: 512Mi
              requests:
                cpu: 50m
                memory: 128Mi
            securityContext:
              allowPrivilegeEscalation: false
              capabilities:
                drop:
                - ALL
              readOnlyRootFilesystem: true
            volumeMounts:
            - mountPath: /backup
              name: backup
            - mountPath: /tmp
              name: kvnode-tmp
            - mountPath: /etc/kvnode/tls
              name: tls
              readOnly: true
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          volumes:
          - name: backup
            persistentVolumeClaim:
              claimName: kvnode-backup
          - emptyDir: {}
            name: kvnode-tmp
          - name: tls
            secret:
              items:
              - key: ca.crt
                path: ca.crt
              secretName: kvnode-tls
  schedule: 17 2 * * *
  startingDeadlineSeconds: 600
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: CronJob
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 900
      backoffLimit: 1
      template:
        metadata:
          annotations:
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            sidecar.istio.io/inject: 'false'
        spec:
          automountServiceAccountToken: false
          containers:
          - args:
            - kubernetes
            - require-peer-secret
            - --peer-secret=kvnode-peer-secret
            - --peer-secret-key=secret
            env:
            - name: CONSUL_HTTP_ADDR
              value: https://kvnode:8500
            - name: CONSUL_CACERT
              value: /etc/kvnode/tls/ca.crt
            - name: CONSUL_HTTP_TOKEN
              valueFrom:
                secretKeyRef:
                  key: management
                  name: kvnode-acl
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: peer-secret
            resources:
              limits:
                memory: 512Mi
              requests:
                cpu: 50m
                memory: 128Mi
            securityContext:
              allowPrivilegeEscalation: false
              capabilities:
                drop:
                - ALL
              readOnlyRootFilesystem: true
            volumeMounts:
            - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              name: api-access
              readOnly: true
            - mountPath: /etc/kvnode/tls
              name: tls
              readOnly: true
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          serviceAccountName: kvnode-peer-secret
          volumes:
          - name: api-access
            projected:
              sources:
              - serviceAccountToken:
                  expirationSeconds: 3600
                  path: token
              - configMap:
                  items:
                  - key: ca.crt
                    path: ca.crt
                  name: kube-root-ca.crt
              - downwardAPI:
                  items:
                  - fieldRef:
                      fieldPath: metadata.namespace
                    path: namespace
          - name: tls
            secret:
              items:
              - key: ca.crt
                path: ca.crt
              secretName: kvnode-tls
  schedule: 41 * * * *
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: CronJob
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 2
  jobTemplate:
    spec:
      activeDeadlineSeconds: 300
      backoffLimit: 3
      template:
        metadata:
          annotations:
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            sidecar.istio.io/inject: 'false'
        spec:
          automountServiceAccountToken: false
          containers:
          - args:
            - kubernetes
            - ensure-secrets
            - --tls-secret=kvnode-tls
            - --tls-days=90
            - --tls-name=localhost
            - --tls-name=kvnode
            - --tls-name=kvnode.$(POD_NAMESPACE)
            - --tls-name=kvnode.$(POD_NAMESPACE).svc
            - --tls-name=kvnode.$(POD_NAMESPACE).svc.cluster.local
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE)
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
            - --token-secret=kvnode-acl
            - --token-key=management
            - --token-key=jobs
            - --token-key=metrics
            env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: secrets
            resources:
              limits:
                memory: 512Mi
              requests:
                cpu: 50m
                memory: 128Mi
            securityContext:
              allowPrivilegeEscalation: false
              capabilities:
                drop:
                - ALL
              readOnlyRootFilesystem: true
            volumeMounts:
            - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              name: api-access
              readOnly: true
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          serviceAccountName: kvnode-renewal
          volumes:
          - name: api-access
            projected:
              sources:
              - serviceAccountToken:
                  expirationSeconds: 3600
                  path: token
              - configMap:
                  items:
                  - key: ca.crt
                    path: ca.crt
                  name: kube-root-ca.crt
              - downwardAPI:
                  items:
                  - fieldRef:
                      fieldPath: metadata.namespace
                    path: namespace
  schedule: 23 3 * * *
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '5'
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-acl
  namespace: default
spec:
  activeDeadlineSeconds: 900
  backoffLimit: 8
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: acl
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - "policies=$(kvnode acl policy list --output json)\napply_application_token() {\n  # The default rules must not widen
          a policy that a restore has brought.\n  case $policies in *'[managed by helm/application-policy]'*) true ;; *) false
          ;; esac ||\n  kvnode acl apply --owner=helm/application-policy --prune /etc/kvnode/access/application-policy.json\n
          \ # An older image ignores the variable, whereas it would reject the option.\n  KVNODE_KEEP_RESTORED=true kvnode
          acl apply --owner=helm/applications --prune /etc/kvnode/access/applications.json\n}\n# Data that has the chart's
          ACLs without this token gets it only on request.\ncase $policies in\n  *'[managed by helm/application-policy]'*)
          apply_application_token ;;\n  *'[managed by helm]'*) echo \"no token for applications; acl.applicationToken.enabled=true
          adds one\" ;;\n  *) apply_application_token ;;\nesac\nexec kvnode acl apply --owner=helm --prune /etc/kvnode/access/access.json\n"
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: acl
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /etc/kvnode/access
          name: access
          readOnly: true
        - mountPath: /etc/kvnode/acl
          name: tokens
          readOnly: true
        - mountPath: /etc/kvnode/application
          name: application-token
          readOnly: true
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - configMap:
          name: kvnode-acl
        name: access
      - name: tokens
        secret:
          items:
          - key: jobs
            path: jobs
          - key: metrics
            path: metrics
          secretName: kvnode-acl
      - name: application-token
        secret:
          secretName: kvnode-app-token
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-backup-6245
  namespace: default
spec:
  backoffLimit: 3
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - file=$(mktemp /backup/.writable-XXXXXX); rm "$file"; echo "backups can be written"
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: claim
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /backup
          name: backup
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - name: backup
        persistentVolumeClaim:
          claimName: kvnode-backup
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-15'
  labels:
    app.kubernetes.io/component: level-check
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-level-check
  namespace: default
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 2
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values:
        - 3
      onPodConditions: []
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: level-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - python3
        - -c
        - level_check.py
        - '{"data_dir":"/data","deployed_image":"","fullname":"kvnode","headless_services":["kvnode-headless.default.svc.cluster.local.","kvnode-read-headless.default.svc.cluster.local."],"is_ephemeral":false,"name":"kvnode","namespace":"default","port":8500,"replicas":3}'
        env:
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
              optional: true
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: level-check
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          optional: true
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-10'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 5
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values:
        - 3
      onPodConditions: []
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: secrets
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - kubernetes
        - ensure-secrets
        - --tls-secret=kvnode-tls
        - --tls-days=90
        - --tls-name=localhost
        - --tls-name=kvnode
        - --tls-name=kvnode.$(POD_NAMESPACE)
        - --tls-name=kvnode.$(POD_NAMESPACE).svc
        - --tls-name=kvnode.$(POD_NAMESPACE).svc.cluster.local
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE)
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        - --statefulset=kvnode
        - --peer-secret=kvnode-peer-secret
        - --peer-secret-key=secret
        - --token-secret=kvnode-acl
        - --token-key=management
        - --token-key=jobs
        - --token-key=metrics
        env:
        - name: KVNODE_ACL_POLICY
          value: kvnode-acl/deny
        - name: KVNODE_CLAIM
          value: data-kvnode-0
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: secrets
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      - args:
        - kubernetes
        - ensure-secrets
        - --token-secret=kvnode-app-token
        - --token-key=token
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: application-token
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: kvnode-secrets
      volumes:
      - name: api-access
        projected:
          sources:
          - serviceAccountToken:
              expirationSeconds: 3600
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  fieldPath: metadata.namespace
                path: namespace
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-5'
  labels:
    app.kubernetes.io/component: version-check
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-version-check
  namespace: default
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 0
  template:
    metadata:
      annotations:
        kvnode/node: '{"args":["--node-name=$(POD_NAME)","--advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--data-dir=/data","--bind=0.0.0.0","--client=0.0.0.0","--http-port=8500","--peer-port=8300","--config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml","--kubernetes-statefulset=kvnode","--majority-wait-s=30","--tls-cert-file=/etc/kvnode/tls/tls.crt","--tls-key-file=/etc/kvnode/tls/tls.key","--tls-ca-file=/etc/kvnode/tls/ca.crt","--tls-http=true","--tls-verify-clients=false","--peer-secret-file=/etc/kvnode/peer-secret/secret","--acl-enabled","--acl-default-policy=deny","--acl-protect-sessions"],"env":[{"name":"POD_NAME","value":"kvnode-0"},{"name":"POD_NAMESPACE","value":"default"},{"name":"KVNODE_CLEAR_COPY_MARKER","value":""},{"name":"KVNODE_ACL_INITIAL_MANAGEMENT","value":"00000000-0000-4000-8000-000000000001"},{"name":"CONSUL_HTTP_TOKEN","valueFrom":{"secretKeyRef":{"key":"management","name":"kvnode-acl"}}},{"name":"CONSUL_HTTP_ADDR","value":"https://localhost:8500"},{"name":"CONSUL_CACERT","value":"/etc/kvnode/tls/ca.crt"},{"name":"KVNODE_CLUSTER_HOSTS","value":"kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local"}],"hasHiddenSettings":false}'
        kvnode/settings: '{}'
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: version-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -c
        - 'kvnode kubernetes check-version "$0" && exit 0

          [ $? != 2 ] || echo "The image is older than the chart. Upgrade or roll back both together. No pod was changed."
          >&2

          exit 1

          '
        - /etc/kvnode/settings
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: version-check
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /etc/kvnode/settings
          name: kvnode-checked
          readOnly: true
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - downwardAPI:
          items:
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/node']
            path: node
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/settings']
            path: settings.json
        name: kvnode-checked
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          optional: true
          secretName: kvnode-tls
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  egress:
  - ports:
    - port: 8300
      protocol: TCP
    - port: 8500
      protocol: TCP
    to:
    - podSelector:
        matchLabels:
          app.kubernetes.io/component: server
          app.kubernetes.io/instance: kvnode
          app.kubernetes.io/name: kvnode
  - ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
  - ports:
    - port: 443
      protocol: TCP
    - port: 6443
      protocol: TCP
    - port: 8443
      protocol: TCP
    - port: 16443
      protocol: TCP
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/component: server
          app.kubernetes.io/instance: kvnode
          app.kubernetes.io/name: kvnode
    ports:
    - port: 8300
      protocol: TCP
  - ports:
    - port: 8500
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: jobs
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-jobs
  namespace: default
spec:
  egress:
  - {}
  podSelector:
    matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values:
      - acl
      - backup
      - level-check
      - restore
      - scale
      - secrets
      - test
      - version-check
    matchLabels:
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: jobs
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-jobs-hook
  namespace: default
spec:
  egress:
  - {}
  podSelector:
    matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values:
      - acl
      - backup
      - level-check
      - restore
      - scale
      - secrets
      - test
      - version-check
    matchLabels:
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-backup
  namespace: default
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 50Gi
---
apiVersion: v1
kind: Pod
metadata:
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    linkerd.io/inject: disabled
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
    sidecar.istio.io/inject: 'false'
  name: kvnode-test
  namespace: default
spec:
  activeDeadlineSeconds: 300
  automountServiceAccountToken: false
  containers:
  - command:
    - sh
    - -euc
    - "# Write a key, read it from every pod, transfer leadership and read it again. The pod spec sets the upper-case variables.\nkey=helm-test/$VALUE\nleader()
      { kvnode members --output json | python3 -c 'import json, sys; print(*[m[\"name\"] for m in json.load(sys.stdin) if
      m[\"leader\"]])'; }\n\n# `kubectl scale` changes the pods without a new revision, so list the members, and the pods
      in DNS that have not joined.\nlist_pods() {\n    kvnode members --output json | python3 -c '\nimport contextlib, json,
      os, re, socket, sys\nname = os.environ[\"STATEFULSET\"]\ndomain = \"{POD_DOMAIN}.{CLUSTER_DOMAIN}.\".format_map(os.environ)\npods
      = {m[\"name\"] for m in json.load(sys.stdin) if re.fullmatch(name + \"-[0-9]+\", m[\"name\"])}\nwith contextlib.suppress(socket.gaierror):\n
      \   for ordinal in range(100):\n        socket.getaddrinfo(f\"{name}-{ordinal}.{domain}\", None)\n        pods.add(f\"{name}-{ordinal}\")\nprint(*sorted(pods))'\n}\n\nread_once()
      {\n    pods=$(list_pods) && [ -n \"$pods\" ] || return\n    for pod in $pods; do\n        found=$(kvnode kv get --http-addr
      \"$POD_SCHEME://$pod.$POD_DOMAIN:$POD_PORT\" \"$key\") || return\n        [ \"$found\" = \"$VALUE\" ] || { echo \"$pod
      returned '$found'\" >&2; exit 1; }\n    done\n}\n\n# Pods may still be joining or leaving, and DNS caches their names.\nread_everywhere()
      {\n    deadline=$(($(date +%s) + 90))\n    until read_once; do\n        [ \"$(date +%s)\" -lt \"$deadline\" ] || { echo
      \"${pod:-the cluster} did not return the value\" >&2; exit 1; }\n        sleep 5\n    done\n    echo \"every pod returned
      the value: $pods\"\n}\n\nkvnode kv put \"$key\" \"$VALUE\"\nread_everywhere\nbefore=$(leader)\ncase $pods in\n*\" \"*)\n
      \   kvnode operator raft transfer-leader\n    tries=0\n    while after=$(leader) && { [ -z \"$after\" ] || [ \"$after\"
      = \"$before\" ]; }; do\n        tries=$((tries + 1))\n        [ \"$tries\" -lt 30 ] || { echo \"$before is still the
      leader\" >&2; exit 1; }\n        sleep 1\n    done\n    echo \"$before transferred leadership to $after\"\n    read_everywhere\n
      \   ;;\nesac\nkvnode kv delete \"$key\"\necho \"kvnode works\"\n"
    env:
    - name: CONSUL_HTTP_ADDR
      value: https://kvnode:8500
    - name: CONSUL_CACERT
      value: /etc/kvnode/tls/ca.crt
    - name: CONSUL_HTTP_TOKEN
      valueFrom:
        secretKeyRef:
          key: jobs
          name: kvnode-acl
    - name: STATEFULSET
      value: kvnode
    - name: POD_DOMAIN
      value: kvnode-headless.default.svc
    - name: CLUSTER_DOMAIN
      value: cluster.local
    - name: POD_SCHEME
      value: https
    - name: POD_PORT
      value: '8500'
    - name: VALUE
      valueFrom:
        fieldRef:
          fieldPath: metadata.uid
    image: kvnode:0.1.0
    imagePullPolicy: IfNotPresent
    name: test
    resources:
      limits:
        memory: 512Mi
      requests:
        cpu: 50m
        memory: 128Mi
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      readOnlyRootFilesystem: true
    volumeMounts:
    - mountPath: /etc/kvnode/tls
      name: tls
      readOnly: true
  enableServiceLinks: false
  restartPolicy: Never
  securityContext:
    runAsGroup: 10001
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  volumes:
  - name: tls
    secret:
      items:
      - key: ca.crt
        path: ca.crt
      secretName: kvnode-tls
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  unhealthyPodEvictionPolicy: IfHealthyBudget
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  groups:
  - name: kvnode
    rules:
    - alert: KvnodeNoLeader
      annotations:
        description: Writes fail, and only pods that are still ready serve stale reads. Check that a majority of the pods
          is running and that they can reach each other on port 8300. `GET /health/ready` on each pod reports the failing
          check.
        runbook_url: docs/operations/alerts.md#kvnodenoleader
        summary: kvnode in {{ $labels.namespace }} has no leader
      expr: sum by (namespace) (kvnode_raft_is_leader{namespace="default",pod=~"kvnode-[0-9]+"}) == 0 or absent(kvnode_raft_is_leader{namespace="default",pod=~"kvnode-[0-9]+"})
        == 1
      for: 1m
      labels:
        severity: critical
    - alert: KvnodeNodeWithoutLeader
      annotations:
        description: The node has had no contact with a leader for {{ $value | humanizeDuration }}. The other nodes may still
          have one.
        runbook_url: docs/operations/alerts.md#kvnodenodewithoutleader
        summary: '{{ $labels.pod }} has no known leader'
      expr: kvnode_raft_leader_lost_seconds{namespace="default",pod=~"kvnode-[0-9]+"} > 30
      for: 1m
      labels:
        severity: warning
    - alert: KvnodeMemberUnreachable
      annotations:
        description: A pod is down, or was scaled down without being removed from the cluster. In the second case, find it
          with `kvnode operator raft list-peers` and remove it with `kvnode operator raft remove-peer --name NAME`.
        runbook_url: docs/operations/alerts.md#kvnodememberunreachable
        summary: the leader {{ $labels.pod }} cannot reach {{ $value }} members
      expr: (kvnode_raft_members{namespace="default",pod=~"kvnode-[0-9]+"} - 1 - kvnode_raft_peers_connected{namespace="default",pod=~"kvnode-[0-9]+"})
        * kvnode_raft_is_leader{namespace="default",pod=~"kvnode-[0-9]+"} > 0
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeNoFailureTolerated
      annotations:
        description: The leader reaches just enough voters for a quorum. Do not drain or restart healthy pods.
        runbook_url: docs/operations/alerts.md#kvnodenofailuretolerated
        summary: kvnode in {{ $labels.namespace }} will lose quorum if one more pod fails
      expr: (kvnode_raft_voters_connected{namespace="default",pod=~"kvnode-[0-9]+"} <= floor(kvnode_raft_voters{namespace="default",pod=~"kvnode-[0-9]+"}
        / 2) + 1) and kvnode_raft_is_leader{namespace="default",pod=~"kvnode-[0-9]+"} == 1 and kvnode_raft_voters{namespace="default",pod=~"kvnode-[0-9]+"}
        > 2
      for: 5m
      labels:
        severity: critical
    - alert: KvnodeMajorityOnOneHost
      annotations:
        description: '{{ $value }} pods run on the same host, so writes stop if it fails. This can happen after drains, and
          Kubernetes does not rebalance pods. Once other hosts are available and all pods are ready, delete these pods one
          at a time. This alert requires kube-state-metrics.'
        runbook_url: docs/operations/alerts.md#kvnodemajorityononehost
        summary: kvnode in {{ $labels.namespace }} will lose quorum if one host fails
      expr: max by (namespace) (count by (namespace, node) (kube_pod_info{namespace="default",pod=~"kvnode-[0-9]+", node!=""}))
        >= ceil(count by (namespace) (kube_pod_info{namespace="default",pod=~"kvnode-[0-9]+"}) / 2) and count by (namespace)
        (kube_pod_info{namespace="default",pod=~"kvnode-[0-9]+"}) > 2
      for: 30m
      labels:
        severity: warning
    - alert: KvnodeEvenVoters
      annotations:
        description: The cluster tolerates no more failures than with one voter fewer, and every write waits for one more
          voter.
        runbook_url: docs/operations/alerts.md#kvnodeevenvoters
        summary: kvnode in {{ $labels.namespace }} has an even number of voters ({{ $value }})
      expr: kvnode_raft_voters{namespace="default",pod=~"kvnode-[0-9]+"} and kvnode_raft_voters{namespace="default",pod=~"kvnode-[0-9]+"}
        % 2 == 0 and kvnode_raft_is_leader{namespace="default",pod=~"kvnode-[0-9]+"} == 1
      for: 1h
      labels:
        severity: info
    - alert: KvnodeLeaderChanges
      annotations:
        description: Check for CPU throttling, a slow disk or packet loss.
        runbook_url: docs/operations/alerts.md#kvnodeleaderchanges
        summary: kvnode in {{ $labels.namespace }} has frequent leader elections
      expr: max by (namespace) (increase(kvnode_raft_leader_changes_total{namespace="default",pod=~"kvnode-[0-9]+"}[15m]))
        >= 5
      for: 5m
      labels:
        severity: warning
    - alert: KvnodeCommitsStalled
      annotations:
        description: The followers respond to {{ $labels.pod }}, but no quorum stores its log entries. Check their disks,
          and whether the network drops large packets.
        runbook_url: docs/operations/alerts.md#kvnodecommitsstalled
        summary: kvnode in {{ $labels.namespace }} has a leader, but commits no writes
      expr: kvnode_raft_commit_stalled_seconds{namespace="default",pod=~"kvnode-[0-9]+"} > 0
      for: 1m
      labels:
        severity: critical
    - alert: KvnodeFollowerBehind
      annotations:
        description: A follower that falls behind the retained log needs a snapshot. Check whether its disk is slower than
          the others.
        runbook_url: docs/operations/alerts.md#kvnodefollowerbehind
        summary: '{{ $labels.member }} is {{ $value }} entries behind'
      expr: kvnode_raft_follower_lag{namespace="default",pod=~"kvnode-[0-9]+"} > 10000
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeFollowerStuck
      annotations:
        description: The follower is connected but has not reduced its lag for {{ $value | humanizeDuration }}. It serves
          only stale reads and does not help to commit writes. Look for `protocol_violated`, `message_unsendable` or `snapshot_send_failed`
          in its log and the leader's.
        runbook_url: docs/operations/alerts.md#kvnodefollowerstuck
        summary: '{{ $labels.member }} is not catching up with the leader'
      expr: kvnode_raft_follower_stuck_seconds{namespace="default",pod=~"kvnode-[0-9]+"} > 0
      for: 1m
      labels:
        severity: critical
    - alert: KvnodeVolumeFull
      annotations:
        description: Writes are rejected if the other voters lack space too. Delete keys or expand the volume.
        runbook_url: docs/operations/alerts.md#kvnodevolumefull
        summary: the volume of {{ $labels.pod }} is nearly full
      expr: kvnode_volume_free_bytes{namespace="default",pod=~"kvnode-[0-9]+"} < 134217728 or kvnode_volume_low{namespace="default",pod=~"kvnode-[0-9]+"}
        == 1 or kvnode_log_spare_missing{namespace="default",pod=~"kvnode-[0-9]+"} == 1
      for: 5m
      labels:
        severity: critical
    - alert: KvnodeVolumeFillsUp
      annotations:
        description: This prediction is based on the last six hours.
        runbook_url: docs/operations/alerts.md#kvnodevolumefillsup
        summary: the volume of {{ $labels.pod }} will be full in three days
      expr: predict_linear(kvnode_volume_free_bytes{namespace="default",pod=~"kvnode-[0-9]+"}[6h], 3 * 86400) < 0
      for: 1h
      labels:
        severity: warning
    - alert: KvnodeBackupMissing
      annotations:
        description: No snapshot was saved in the last 93600 seconds. Read the log of the backup Job, or set `backup.enabled`.
        runbook_url: docs/operations/alerts.md#kvnodebackupmissing
        summary: kvnode in {{ $labels.namespace }} has no recent backup
      expr: time() - max by (namespace) (max_over_time(kvnode_backup_last_success_timestamp_seconds{namespace="default",pod=~"kvnode-[0-9]+"}[93600s]))
        > 93600 and (max by (namespace) (kvnode_backup_last_success_timestamp_seconds{namespace="default",pod=~"kvnode-[0-9]+"})
        > 0 or max by (namespace) (kvnode_backup_last_success_timestamp_seconds{namespace="default",pod=~"kvnode-[0-9]+"}
        offset 93600s))
      for: 5m
      labels:
        severity: warning
    - alert: KvnodeBackupJobFailed
      annotations:
        description: The save, the deletion of old snapshots or the `backup.upload` container failed. This alert requires
          kube-state-metrics.
        runbook_url: docs/operations/alerts.md#kvnodebackupjobfailed
        summary: the last backup Job of kvnode in {{ $labels.namespace }} failed
      expr: (kube_cronjob_status_last_schedule_time{namespace="default",cronjob="kvnode-backup"} and kube_cronjob_status_active{namespace="default",cronjob="kvnode-backup"}
        == 0) unless kube_cronjob_status_last_successful_time{namespace="default",cronjob="kvnode-backup"} >= kube_cronjob_status_last_schedule_time{namespace="default",cronjob="kvnode-backup"}
      for: 15m
      labels:
        severity: warning
    - alert: KvnodeSlow
      annotations:
        description: The 99th percentile is {{ $value | humanizeDuration }}, without blocking queries and streams.
        runbook_url: docs/operations/alerts.md#kvnodeslow
        summary: '{{ $labels.pod }} has high {{ $labels.kind }} latency'
      expr: histogram_quantile(0.99, sum by (namespace, pod, kind, le) (rate(kvnode_http_client_duration_seconds_bucket{namespace="default",pod=~"kvnode-[0-9]+"}[5m])))
        > 1
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeSlowDisk
      annotations:
        description: The 99th percentile is {{ $value | humanizeDuration }}. Check the volume's IOPS limit and its other users.
        runbook_url: docs/operations/alerts.md#kvnodeslowdisk
        summary: '{{ $labels.pod }} has high fsync latency'
      expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(kvnode_log_sync_duration_seconds_bucket{namespace="default",pod=~"kvnode-[0-9]+"}[5m])))
        > 0.5
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeSlowCommits
      annotations:
        description: The 99th percentile is {{ $value | humanizeDuration }}. Check the voters' disks and the network between
          them.
        runbook_url: docs/operations/alerts.md#kvnodeslowcommits
        summary: the leader {{ $labels.pod }} has high commit latency
      expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(kvnode_raft_commit_duration_seconds_bucket{namespace="default",pod=~"kvnode-[0-9]+"}[5m])))
        > 0.5
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeChecksLate
      annotations:
        description: The 99th percentile of the delay is {{ $value | humanizeDuration }}, so failures are detected late. Lengthen
          the checks' intervals, shorten their timeouts, or register them on more nodes.
        runbook_url: docs/operations/alerts.md#kvnodecheckslate
        summary: '{{ $labels.pod }} starts its health checks late'
      expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(kvnode_check_lateness_seconds_bucket{namespace="default",pod=~"kvnode-[0-9]+"}[5m])))
        > 10
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeWritesFailing
      annotations:
        description: Writes time out, lose their leader or find none. Some of them may have taken effect.
        runbook_url: docs/operations/alerts.md#kvnodewritesfailing
        summary: writes keep failing on {{ $labels.pod }}
      expr: rate(kvnode_raft_writes_failed_total{namespace="default",pod=~"kvnode-[0-9]+"}[5m]) > 0
      for: 15m
      labels:
        severity: warning
    - alert: KvnodeErrors
      annotations:
        description: The usual causes are a missing leader and overload.
        runbook_url: docs/operations/alerts.md#kvnodeerrors
        summary: '{{ $labels.pod }} fails {{ $value | humanizePercentage }} of its requests with a 5xx status'
      expr: sum by (namespace, pod) (rate(kvnode_http_client_errors_total{namespace="default",pod=~"kvnode-[0-9]+"}[5m]))
        / sum by (namespace, pod) (rate(kvnode_http_client_requests_total{namespace="default",pod=~"kvnode-[0-9]+"}[5m]))
        > 0.05
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeOverloaded
      annotations:
        description: The node reached its limit on connections or concurrent requests.
        runbook_url: docs/operations/alerts.md#kvnodeoverloaded
        summary: '{{ $labels.pod }} is rejecting requests'
      expr: rate(kvnode_http_rejected_total{namespace="default",pod=~"kvnode-[0-9]+"}[5m]) > 0
      for: 10m
      labels:
        severity: warning
    - alert: KvnodeHistoryConflict
      annotations:
        description: Each side may hold writes that the other lacks, so delete no volume yet. `kvnode status` names the side
          that serves. Save the other side's keys with `kvnode kv export --stale`, and then replace its volumes.
        runbook_url: docs/operations/alerts.md#kvnodehistoryconflict
        summary: '{{ $labels.pod }} has found a second cluster, or a member with different data'
      expr: kvnode_raft_history_conflict{namespace="default",pod=~"kvnode-[0-9]+"} == 1
      for: 1m
      labels:
        severity: critical
    - alert: KvnodeDataCorrupt
      annotations:
        description: Check its disk. If `kvnode status` still reports the corruption, run `kvnode leave` in the pod, which
          then restarts and copies the data from the leader.
        runbook_url: docs/operations/alerts.md#kvnodedatacorrupt
        summary: '{{ $labels.pod }} found a corrupt file'
      expr: max_over_time(kvnode_scrub_corrupt{namespace="default",pod=~"kvnode-[0-9]+"}[15m]) == 1
      labels:
        severity: critical
    - alert: KvnodeClockSkew
      annotations:
        description: Check NTP on its host. The node may reject valid certificates and logins.
        runbook_url: docs/operations/alerts.md#kvnodeclockskew
        summary: the clock of {{ $labels.pod }} is off by {{ $value | humanizeDuration }}
      expr: abs(kvnode_clock_skew_seconds{namespace="default",pod=~"kvnode-[0-9]+"}) > 5
      for: 5m
      labels:
        severity: warning
    - alert: KvnodeIdentityConflict
      annotations:
        description: A volume was copied, or a pod was force-deleted while its host was partitioned. Stop one of the two processes.
        runbook_url: docs/operations/alerts.md#kvnodeidentityconflict
        summary: '{{ $labels.pod }} detected two processes with the same node identity'
      expr: increase(kvnode_peers_identity_conflicts_total{namespace="default",pod=~"kvnode-[0-9]+"}[15m]) > 0
      labels:
        severity: critical
    - alert: KvnodeCertificateExpires
      annotations:
        description: Renewal is overdue. Nodes load a new certificate without a restart.
        runbook_url: docs/operations/alerts.md#kvnodecertificateexpires
        summary: the certificate of {{ $labels.pod }}, or its CA, expires in {{ $value | humanizeDuration }}
      expr: kvnode_tls_certificate_expiry_seconds{namespace="default",pod=~"kvnode-[0-9]+"} < 7 * 86400 or kvnode_tls_ca_expiry_seconds{namespace="default",pod=~"kvnode-[0-9]+"}
        < 7 * 86400
      for: 1h
      labels:
        severity: critical
    - alert: KvnodeCertificateRefused
      annotations:
        description: The node continues to use the old one, but might not start again. `kvnode status` gives the file and
          the reason.
        runbook_url: docs/operations/alerts.md#kvnodecertificaterefused
        summary: '{{ $labels.pod }} has rejected its changed certificate, peer secret or configuration'
      expr: kvnode_condition{code="reload_refused",namespace="default",pod=~"kvnode-[0-9]+"} == 1
      labels:
        severity: warning
    - alert: KvnodeAclsBypassable
      annotations:
        description: The peer port requires neither a secret nor TLS, or a member has weaker ACL settings. Run kvnode status,
          which names the cause.
        runbook_url: docs/operations/alerts.md#kvnodeaclsbypassable
        summary: the ACLs of {{ $labels.pod }} can be bypassed
      expr: kvnode_acl_peer_port_unprotected{namespace="default",pod=~"kvnode-[0-9]+"} > 0 or kvnode_acl_weaker_members{namespace="default",pod=~"kvnode-[0-9]+"}
        > 0
      for: 1h
      labels:
        severity: warning
    - alert: KvnodePeerRefused
      annotations:
        description: A node has the wrong secret or certificate, or an unknown client is connecting. The log events peer_secret_refused
          and peer_tls_refused identify it.
        runbook_url: docs/operations/alerts.md#kvnodepeerrefused
        summary: '{{ $labels.pod }} is rejecting connections on its peer port'
      expr: increase(kvnode_peers_secret_refused_total{namespace="default",pod=~"kvnode-[0-9]+"}[15m]) > 0 or increase(kvnode_peers_tls_refused_total{namespace="default",pod=~"kvnode-[0-9]+"}[15m])
        > 0
      for: 15m
      labels:
        severity: warning
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
rules:
- apiGroups:
  - apps
  resourceNames:
  - kvnode
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - kvnode
  resources:
  - leases
  verbs:
  - get
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
rules:
- apiGroups:
  - ''
  resourceNames:
  - kvnode-peer-secret
  resources:
  - secrets
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
rules:
- apiGroups:
  - ''
  resourceNames:
  - kvnode-tls
  - kvnode-tls-ca
  - kvnode-acl
  resources:
  - secrets
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
rules:
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - create
- apiGroups:
  - ''
  resourceNames:
  - kvnode-tls
  - kvnode-tls-ca
  - kvnode-acl
  - kvnode-peer-secret
  - kvnode-app-token
  resources:
  - secrets
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - kvnode
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - controllerrevisions
  verbs:
  - list
- apiGroups:
  - ''
  resourceNames:
  - kvnode-0
  resources:
  - pods
  verbs:
  - get
- apiGroups:
  - ''
  resources:
  - persistentvolumeclaims
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode
subjects:
- kind: ServiceAccount
  name: kvnode
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-peer-secret
subjects:
- kind: ServiceAccount
  name: kvnode-peer-secret
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-renewal
subjects:
- kind: ServiceAccount
  name: kvnode-renewal
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-secrets
subjects:
- kind: ServiceAccount
  name: kvnode-secrets
  namespace: default
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  ports:
  - appProtocol: https
    name: http
    port: 8500
    targetPort: http
  selector:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: peers
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-headless
  namespace: default
spec:
  clusterIP: None
  ports:
  - name: raft
    port: 8300
    targetPort: raft
  - name: http
    port: 8500
    targetPort: http
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  endpoints:
  - authorization:
      credentials:
        key: metrics
        name: kvnode-acl
    path: /metrics
    port: http
    scheme: https
    tlsConfig:
      ca:
        secret:
          key: ca.crt
          name: kvnode-tls
      serverName: kvnode.default.svc
  selector:
    matchLabels:
      app.kubernetes.io/component: peers
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  serviceName: kvnode-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kvnode-tmp
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: server
                app.kubernetes.io/instance: kvnode
                app.kubernetes.io/name: kvnode
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - args:
        - agent
        - --node-name=$(POD_NAME)
        - --advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        - --join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        - --data-dir=/data
        - --bind=0.0.0.0
        - --client=0.0.0.0
        - --http-port=8500
        - --peer-port=8300
        - --config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml
        - --kubernetes-statefulset=kvnode
        - --majority-wait-s=30
        - --tls-cert-file=/etc/kvnode/tls/tls.crt
        - --tls-key-file=/etc/kvnode/tls/tls.key
        - --tls-ca-file=/etc/kvnode/tls/ca.crt
        - --tls-http=true
        - --tls-verify-clients=false
        - --peer-secret-file=/etc/kvnode/peer-secret/secret
        - --acl-enabled
        - --acl-default-policy=deny
        - --acl-protect-sessions
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: KVNODE_CLEAR_COPY_MARKER
          valueFrom:
            fieldRef:
              fieldPath: metadata.annotations['kvnode/clear-copy-marker']
        - name: KVNODE_ACL_INITIAL_MANAGEMENT
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        - name: CONSUL_HTTP_ADDR
          value: https://localhost:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: KVNODE_CLUSTER_HOSTS
          value: kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            exec:
              command:
              - sleep
              - '3'
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /health/live
            port: http
            scheme: HTTPS
          periodSeconds: 10
          timeoutSeconds: 5
        name: kvnode
        ports:
        - containerPort: 8500
          name: http
          protocol: TCP
        - containerPort: 8300
          name: raft
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /health/ready?stale
            port: http
            scheme: HTTPS
          periodSeconds: 2
          timeoutSeconds: 3
        resources:
          limits:
            memory: 1Gi
          requests:
            cpu: 250m
            memory: 1Gi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 300
          httpGet:
            path: /health/startup
            port: http
            scheme: HTTPS
          periodSeconds: 2
          timeoutSeconds: 3
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /data
          name: data
        - mountPath: /tmp
          name: kvnode-tmp
        - mountPath: /etc/kvnode/bootstrap
          name: bootstrap
          readOnly: true
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
        - mountPath: /etc/kvnode/peer-secret
          name: peer-secret
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: kvnode
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: server
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - emptyDir: {}
        name: kvnode-tmp
      - configMap:
          name: kvnode-bootstrap
        name: bootstrap
      - name: tls
        secret:
          secretName: kvnode-tls
      - name: peer-secret
        secret:
          items:
          - key: secret
            path: secret
          secretName: kvnode-peer-secret
      - name: api-access
        projected:
          sources:
          - serviceAccountToken:
              expirationSeconds: 3600
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  fieldPath: metadata.namespace
                path: namespace
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
  - metadata:
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
