{{- include "kvnode.values" . -}}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.serviceAccountName" .)
    "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
