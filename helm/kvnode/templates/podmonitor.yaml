{{- include "kvnode.values" . -}}
{{- $monitor := .Values.metrics.podMonitor -}}
{{- if and $monitor.enabled (include "kvnode.hasPrometheus" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "labels" $monitor.labels
    "annotations" $monitor.annotations
    "namespace" $monitor.namespace) | nindent 2 }}
spec:
  {{- if $monitor.namespace }}
  namespaceSelector:
    matchNames: [{{ .Release.Namespace | quote }}]
  {{- end }}
  selector:
    {{- include "kvnode.nodeSelector" . | nindent 4 }}
  podMetricsEndpoints:
    - {{- include "kvnode.endpoint" (dict "root" . "monitor" $monitor) | nindent 6 }}
{{- end }}
