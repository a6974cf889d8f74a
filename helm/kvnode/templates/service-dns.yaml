{{- include "kvnode.values" . -}}
{{- if .Values.dnsService.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.named" (list . "dns" "Service"))
    "component" "dns"
    "labels" .Values.dnsService.labels
    "annotations" .Values.dnsService.annotations) | nindent 2 }}
spec:
  type: ClusterIP
  {{- with .Values.dnsService.clusterIP }}
  clusterIP: {{ . | quote }}
  {{- end }}
  {{- with include "kvnode.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "kvnode.selectorLabels" . | nindent 4 }}
  ports:
    {{- range list "UDP" "TCP" }}
    - name: dns-{{ lower . }}
      port: 53
      targetPort: {{ include "kvnode.dnsPort" $ }}
      protocol: {{ . }}
    {{- end }}
{{- end }}
