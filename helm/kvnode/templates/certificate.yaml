{{- include "kvnode.values" . -}}
{{- if and .Values.tls.enabled (eq .Values.tls.source "certManager") }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" (include "kvnode.named" (list . "tls"))) | nindent 2 }}
spec:
  secretName: {{ include "kvnode.tlsSecretName" . | quote }}
  issuerRef:
    {{- pick .Values.tls.certManager.issuerRef "name" "kind" "group" | toYaml | nindent 4 }}
  duration: {{ .Values.tls.certManager.duration }}
  renewBefore: {{ .Values.tls.certManager.renewBefore }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  # The pods also connect to each other as clients.
  usages: [digital signature, server auth, client auth]
  dnsNames:
    {{- include "kvnode.tlsNames" (list . .Release.Namespace) | nindent 4 }}
  ipAddresses: ["127.0.0.1", "::1"]
{{- end }}
