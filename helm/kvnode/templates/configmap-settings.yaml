{{- include "kvnode.values" . -}}
{{- /*
The nodes read `settings` from a pod annotation. They read this ConfigMap only if `extraVolumes` mounts it, or if they are from a
chart up to 0.6.0.

In all other cases, a patch of `data` would have no effect. Omitting the object would hide that, because kustomize ignores a patch
whose target matches nothing. The file is therefore in `binaryData`: a pod mounts it alike, but the API server rejects the same key
in `data`. Its content is:
- unchanged, while Helm or Flux finds pods that may mount it;
- the current settings, if one of `extraObjects` or a Job may mount it, and under Argo CD and `helm template`, which cannot find out;
- otherwise only a notice.
*/ -}}
{{- $name := include "kvnode.named" (list . "settings") }}
{{- $reference := printf `"name":%q` $name }}
{{- $hasOwnVolume := contains $reference (tpl (toYaml .Values.extraVolumes) . | fromYamlArray | toJson) }}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace $name | default dict }}
{{- $isOurs := eq (dig "metadata" "labels" "app.kubernetes.io/component" "" $live) "server" }}
{{- $notice := "The nodes read the pod annotation kvnode/settings, not this ConfigMap; see Settings in docs/operations/kubernetes/maintenance.md" }}
{{- $files := dict }}
{{- if and $isOurs (not $hasOwnVolume) (include "kvnode.mayMountSettings" .) }}
{{- $files = $live.binaryData | default dict }}
{{- range $file, $text := $live.data }}{{ $_ := set $files $file (b64enc $text) }}{{ end }}
{{- else if .Values.settings }}
{{- $others := print (include (print .Template.BasePath "/extra.yaml") .) (tpl (toYaml .Values.jobs.extraVolumes) .) }}
{{- $isCopy := or (contains $name $others) (not (or $live (include "kvnode.canLookUp" .))) }}
{{- $files = dict "settings.json" ($isCopy | ternary (toPrettyJson .Values.settings) $notice | b64enc) }}
{{- end }}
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
{{- end }}
