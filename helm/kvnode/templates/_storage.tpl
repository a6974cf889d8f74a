{{/* The storageClassName field. An empty argument omits it (the cluster's default), and "-" selects no class. */}}
{{- define "kvnode.storageClass" -}}
{{- if eq . "-" -}}
storageClassName: ""
{{- else if . -}}
storageClassName: {{ . | quote }}
{{- end -}}
{{- end -}}

{{- define "kvnode.sharedClaim" -}}
{{- default (include "kvnode.named" (list . "data")) .Values.persistence.shared.existingClaim -}}
{{- end -}}
