{{- include "kvnode.values" . -}}
{{- /*
The nodes read `settings` from a pod annotation. They read this ConfigMap only if `extraVolumes` mounts it, or if they
are from a chart up to 0.6.0.

In all other cases, a patch of `data` would have no effect. Omitting the object would hide that, because kustomize
ignores a patch whose target matches nothing. The file is therefore in `binaryData`: a pod mounts it alike, but the API
server rejects the same key in `data`. kvnode.settingsFiles in _live.tpl decides its content.
*/ -}}
{{- $name := include "kvnode.settingsName" . }}
{{- $reference := printf `"name":%q` $name }}
{{- $hasOwnVolume := contains $reference (tpl (toYaml .Values.extraVolumes) . | fromYamlArray | toJson) }}
{{- $notice := cat
  "The nodes read the pod annotation kvnode/settings, not this ConfigMap;"
  "see Settings in docs/operations/kubernetes/maintenance.md" }}
{{- $files := include "kvnode.settingsFiles" (dict "root" . "hasOwnVolume" $hasOwnVolume "notice" $notice) | fromJson }}
{{- if $files }}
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
binaryData: {{ toJson $files }}
{{- end }}
{{- end -}}
