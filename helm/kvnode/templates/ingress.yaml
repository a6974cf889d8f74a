{{- include "kvnode.values" . -}}
{{- if .Values.ingress.enabled }}
{{- /*
ingress-nginx uses plain HTTP to the pods by default. For other controllers, see
docs/operations/kubernetes/platforms.md.
*/}}
{{- $backend := dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
{{- $annotations := include "kvnode.https" . | empty | ternary dict $backend }}
{{- /* A blocking query lasts up to ten minutes, plus a sixteenth. */}}
{{- $_ := set $annotations "nginx.ingress.kubernetes.io/proxy-read-timeout" "660" }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "component" "client"
    "annotations" (merge (dict) .Values.ingress.annotations $annotations)) | nindent 2 }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with .Values.ingress.tls }}
  tls:
    {{- include "kvnode.evaluated" (dict "value" . "root" $) | nindent 4 }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ tpl .host $ | quote }}
      http:
        paths:
          {{- range .paths | default (list (dict "path" "/")) }}
          - path: {{ .path | quote }}
            pathType: {{ .pathType | default "Prefix" }}
            backend:
              service:
                name: {{ include "kvnode.fullname" $ }}
                port:
                  name: http
          {{- end }}
    {{- end }}
{{- end }}
