extraVolumes:
  - name: ca
    secret: {secretName: ca}
extraVolumeMounts:
  - {name: ca, mountPath: /etc/ca, readOnly: true}
initContainers:
  - {name: wait, image: "{{ .Values.image.repository }}:{{ .Chart.AppVersion }}", command: [kvnode, version]}
extraContainers:
  - {name: beside, image: busybox, command: [sleep, infinity]}
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: "{{ .Release.Name }}-more"}
    data: {a: b}
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: {{ .Release.Name }}-text
    data:
      pods: {{ .Values.replicas | quote }}
schedulerName: mine
runtimeClassName: gvisor
dnsPolicy: None
dnsConfig: {nameservers: [10.96.0.10], searches: [default.svc.cluster.local], options: [{name: ndots, value: "2"}]}
hostAliases: [{ip: 127.0.0.2, hostnames: [here]}]
securityContext: {}
podSecurityContext: {}
resources: {}
dnsService:
  enabled: true
