{{- include "kvnode.values" . -}}
{{- if and (eq .Values.persistence.mode "shared") (not .Values.persistence.shared.existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- /* Keep the data on uninstall, as with per-pod claims. */}}
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.sharedClaim" .)
    "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  accessModes: [ReadWriteMany]
  {{- with include "kvnode.claimClass" (dict "root" .
    "name" (include "kvnode.sharedClaim" .)
    "class" .Values.persistence.shared.storageClass) }}
  {{- . | nindent 2 }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.persistence.shared.size | quote }}
{{- end }}
