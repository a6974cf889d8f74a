{{- include "kvnode.values" . -}}
{{- if and .Values.metrics.prometheusRule.enabled (include "kvnode.hasPrometheus" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kvnode.metadata" (dict "root" . "labels" .Values.metrics.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    - name: {{ include "kvnode.fullname" . }}
      rules:
        {{- include "kvnode.alerts" . | fromYamlArray | toYaml | nindent 8 }}
        {{- with .Values.metrics.prometheusRule.extraRules }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
