{{- include "kvnode.values" . -}}
{{- if .Values.metrics.dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.named" (list . "dashboard"))
    "labels" .Values.metrics.dashboard.labels
    "annotations" .Values.metrics.dashboard.annotations) | nindent 2 }}
data:
  {{ include "kvnode.fullname" . }}.json: |
    {{- .Files.Get "dashboards/kvnode.json" | nindent 4 }}
{{- end }}
