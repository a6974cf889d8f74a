{{- include "kvnode.values" . -}}
{{- if .Values.leaderService.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.leaderName" .)
    "component" "leader"
    "labels" .Values.leaderService.labels
    "annotations" .Values.leaderService.annotations) | nindent 2 }}
spec:
  {{- include "kvnode.serviceSpec" (dict "root" . "service" .Values.leaderService "path" "leaderService") | nindent 2 }}
  selector:
    {{- include "kvnode.selectorLabels" . | nindent 4 }}
    # The pods maintain this label themselves. It can briefly point to the old leader, which costs only an extra hop
    # because any pod forwards requests to the leader.
    kvnode/leader: "true"
{{- end }}
