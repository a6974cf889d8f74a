{{- include "kvnode.values" . -}}
{{- $monitor := .Values.metrics.serviceMonitor -}}
{{- if and $monitor.enabled (include "kvnode.hasPrometheus" .) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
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
    matchLabels:
      {{- include "kvnode.releaseLabels" . | nindent 6 }}
      {{- if not .Values.readReplicas.enabled }}
      # Select only the headless Service, which lists each pod once, including unready pods.
      app.kubernetes.io/component: peers
      {{- else }}
    # Select only the headless Services, which list each pod once, including unready pods.
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [peers, reader-peers]
      {{- end }}
  endpoints:
    - {{- include "kvnode.endpoint" (dict "root" . "monitor" $monitor) | nindent 6 }}
{{- end }}
