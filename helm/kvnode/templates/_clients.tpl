{{/* Non-empty if the pods call the API server to read their StatefulSet's size, list Services or label themselves. */}}
{{- define "kvnode.usesApi" -}}
{{- if or .Values.membership.automaticRemoval .Values.leaderService.enabled .Values.syncServices.enabled -}}
true
{{- end -}}
{{- end -}}

{{/* Environment of a client pod: the address of the client Service and the TLS files. */}}
{{- define "kvnode.clientEnv" -}}
- name: CONSUL_HTTP_ADDR
  value: {{ include "kvnode.scheme" . }}://{{ include "kvnode.fullname" . }}:{{ .Values.service.port }}
{{- if include "kvnode.https" . }}
{{ include "kvnode.tlsEnv" . }}
{{- end }}
{{- end -}}

{{/* The TLS files of the `kvnode` command. */}}
{{- define "kvnode.tlsEnv" -}}
- name: CONSUL_CACERT
  value: /etc/kvnode/tls/ca.crt
{{- if .Values.tls.verifyClients }}
- name: CONSUL_CLIENT_CERT
  value: /etc/kvnode/tls/tls.crt
- name: CONSUL_CLIENT_KEY
  value: /etc/kvnode/tls/tls.key
{{- end }}
{{- end -}}

{{/* kvnode.clientEnv, and a token if ACLs are enabled. Takes the same arguments as kvnode.tokenRef. */}}
{{- define "kvnode.jobEnv" -}}
{{ include "kvnode.clientEnv" .root }}
{{- with include "kvnode.tokenEnv" . }}
{{ . }}
{{- end }}
{{- end -}}

{{- define "kvnode.clientMounts" -}}
{{- if include "kvnode.https" . -}}
- name: tls
  mountPath: /etc/kvnode/tls
  readOnly: true
{{- end }}
{{- end -}}

{{/* Volumes of a client pod. Without verifyClients, it gets the CA certificate but not the private key. */}}
{{- define "kvnode.clientVolumes" -}}
{{- if include "kvnode.https" . -}}
- name: tls
  secret:
    secretName: {{ include "kvnode.tlsSecretName" . | quote }}
    {{- if not .Values.tls.verifyClients }}
    items:
      - key: ca.crt
        path: ca.crt
    {{- end }}
{{- end }}
{{- end -}}

{{/* Projected volume with a short-lived service account token, the cluster's CA and the namespace. */}}
{{- define "kvnode.apiAccess" -}}
projected:
  sources:
    - serviceAccountToken:
        path: token
        expirationSeconds: 3600
    - configMap:
        name: kube-root-ca.crt
        items:
          - key: ca.crt
            path: ca.crt
    - downwardAPI:
        items:
          - path: namespace
            fieldRef:
              fieldPath: metadata.namespace
{{- end -}}
