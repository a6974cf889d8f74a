{{- include "kvnode.values" . -}}
{{- if include "kvnode.usesApi" . }}
{{- $fullname := include "kvnode.fullname" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kvnode.metadata" (dict "root" .) | nindent 2 }}
rules:
  {{- if .Values.membership.automaticRemoval }}
  # A pod needs spec.replicas to distinguish a scale-down from a restart.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $fullname | quote }}{{ if .Values.readReplicas.enabled }}, {{ include "kvnode.readName" . }}{{ end }}]
    verbs: [get]
  # The leader renews this Lease while it cannot reach a pod, which tells that pod to leave the Service.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $fullname | quote }}]
    verbs: [get, create, patch]
  {{- end }}
  {{- if .Values.leaderService.enabled }}
  # For the leader label. This cannot be limited with resourceNames, because the pod names change with scaling.
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
  {{- end }}
  {{- if .Values.syncServices.enabled }}
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kvnode.metadata" (dict "root" .) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $fullname | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "kvnode.serviceAccountName" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
