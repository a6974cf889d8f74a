{{/* The storageClassName field. An empty argument omits it (the cluster's default), and "-" selects no class. */}}
{{- define "kvnode.storageClass" -}}
{{- if eq . "-" -}}
storageClassName: ""
{{- else if . -}}
storageClassName: {{ . | quote }}
{{- end -}}
{{- end -}}

{{/*
Like kvnode.storageClass, for a claim that the chart creates, with `global.storageClass` as the default. An existing
claim keeps its class, because the field is immutable. Arguments: (dict "root" $ "name" "…" "class" string).
*/}}
{{- define "kvnode.claimClass" -}}
{{- $class := .class -}}
{{- $global := .root.Values.global.storageClass -}}
{{- if and $global (not $class) -}}
{{- $present := lookup "v1" "PersistentVolumeClaim" .root.Release.Namespace .name -}}
{{- if or (not $present) (eq (dig "spec" "storageClassName" "" $present) $global) }}{{ $class = $global }}{{ end -}}
{{- end -}}
{{- include "kvnode.storageClass" $class -}}
{{- end -}}

{{- define "kvnode.sharedClaim" -}}
{{- default (include "kvnode.named" (list . "data")) .Values.persistence.shared.existingClaim -}}
{{- end -}}
