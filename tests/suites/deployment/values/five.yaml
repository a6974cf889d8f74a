replicas: 5
podDisruptionBudget: {maxUnavailable: 40%, unhealthyPodEvictionPolicy: ""}
updateStrategy: {partition: 3}
minReadySeconds: 30
