{{- include "kvnode.values" . -}}
{{- /*
The nodes read `settings` from a pod annotation. They read this ConfigMap only if `extraVolumes` mounts it.

In all other cases, a patch of `data` would have no effect. Omitting the object would hide that, because kustomize
ignores a patch whose target matches nothing. The file is therefore in `binaryData`: a pod mounts it alike, but the API
server rejects the same key in `data`. It has the settings if another pod may mount it, and otherwise only a notice.
*/ -}}
{{- $name := include "kvnode.settingsName" . }}
{{- $reference := printf `"name":%q` $name }}
{{- $hasOwnVolume := contains $reference (tpl (toYaml .Values.extraVolumes) . | fromYamlArray | toJson) }}
{{- $notice := cat
  "The nodes read the pod annotation kvnode/settings, not this ConfigMap;"
  "see Settings in docs/operations/kubernetes/maintenance.md" }}
{{- $others := print (include (print .Template.BasePath "/extra.yaml") .) (tpl (toYaml .Values.jobs.extraVolumes) .) }}
{{- if .Values.settings }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $annotations := $hasOwnVolume | ternary dict (dict "kvnode/notice" $notice) }}
  {{- include "kvnode.metadata" (dict "root" . "name" $name "annotations" $annotations) | nindent 2 }}
{{- if $hasOwnVolume }}
data:
  settings.json: |
    {{- toPrettyJson .Values.settings | nindent 4 }}
{{- else }}
{{- $isCopy := or (contains $name $others) (include "kvnode.mountsSettings" .) | empty | not }}
binaryData:
  settings.json: {{ $isCopy | ternary (toPrettyJson .Values.settings) $notice | b64enc }}
{{- end }}
{{- end -}}
