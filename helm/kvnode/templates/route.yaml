{{- include "kvnode.values" . -}}
{{- if .Values.openshift.route.enabled }}
{{- /* A blocking query lasts up to ten minutes, plus a sixteenth. */}}
{{- $timeout := dict "haproxy.router.openshift.io/timeout" "11m" }}
apiVersion: route.openshift.io/v1
kind: Route
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "component" "client"
    "annotations" (merge (dict) .Values.openshift.route.annotations $timeout)) | nindent 2 }}
spec:
  {{- with .Values.openshift.route.host }}
  host: {{ . | quote }}
  {{- end }}
  to:
    kind: Service
    name: {{ include "kvnode.fullname" . }}
    weight: 100
  port:
    targetPort: http
  tls:
    # If the pods serve HTTPS, the router passes TLS through and clients see the pods' certificate.
    termination: {{ include "kvnode.https" . | empty | ternary "edge" "passthrough" }}
    insecureEdgeTerminationPolicy: Redirect
  wildcardPolicy: None
{{- end }}
