# Three hosts, three zones, named clients.
spread: {hosts: hard, zones: hard}
priorityClassName: important
nodeSelector: {pool: stores}
tolerations:
  - {key: dedicated, operator: Equal, value: stores, effect: NoSchedule}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{key: arch, operator: In, values: [amd64]}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: rack
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/instance: "{{ .Release.Name }}"}}
networkPolicy:
  allowHttpFrom:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: apps}}
  dnsPorts: [53, 5353]
  extraEgress:
    - to: [{ipBlock: {cidr: 10.0.0.0/8}}]
  extraIngress:
    - from: [{ipBlock: {cidr: 10.0.0.0/8}}]
      ports: [{port: 8500, protocol: TCP}]
