{{- include "kvnode.values" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "component" "client"
    "labels" .Values.service.labels
    "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  {{- include "kvnode.serviceSpec" (dict "root" . "service" .Values.service "path" "service") | nindent 2 }}
  selector:
    {{- include "kvnode.selectorLabels" . | nindent 4 }}
