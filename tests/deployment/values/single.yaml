# For trying things out: one pod, no budget, no policy.
replicas: 1
podDisruptionBudget: {enabled: false}
networkPolicy: {enabled: false}
serviceAccount: {create: false}
tests: {enabled: false}
spread: {hosts: "off", zones: "off"}
