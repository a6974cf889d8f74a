# A trial setup: one pod, no disruption budget and no network policy.
replicas: 1
podDisruptionBudget: {enabled: false}
networkPolicy: {enabled: false}
serviceAccount: {create: false}
tests: {enabled: false}
spread: {hosts: "off", zones: "off"}
