{{/* The `acl` values if ACLs are enabled, otherwise empty. */}}
{{- define "kvnode.acl" -}}
{{- with .Values.acl }}{{ if .enabled }}{{ toYaml . }}{{ end }}{{ end -}}
{{- end -}}

{{/* List of the Secret keys for which the secrets Job generates tokens. */}}
{{- define "kvnode.tokenKeys" -}}
{{- if not .Values.acl.existingSecret }}
- management
{{- end }}
- metrics
- jobs
{{- end -}}

{{/* Secret name and key of a token. Arguments: (dict "root" $ "key" "management" | "metrics" | "jobs"). */}}
{{- define "kvnode.tokenRef" -}}
{{- if and (eq .key "management") .root.Values.acl.existingSecret -}}
name: {{ .root.Values.acl.existingSecret | quote }}
key: {{ .root.Values.acl.existingSecretKey | quote }}
{{- else -}}
name: {{ include "kvnode.fullname" .root }}-acl
key: {{ .key }}
{{- end -}}
{{- end -}}

{{/* CONSUL_HTTP_TOKEN for a client pod. Takes the same arguments as kvnode.tokenRef. */}}
{{- define "kvnode.tokenEnv" -}}
{{- if include "kvnode.acl" .root -}}
- name: CONSUL_HTTP_TOKEN
  valueFrom:
    secretKeyRef:
      {{- include "kvnode.tokenRef" . | nindent 6 }}
{{- end -}}
{{- end -}}

{{/* Non-empty if the nodes call the API server to review service account tokens. */}}
{{- define "kvnode.reviewsTokens" -}}
{{- if include "kvnode.acl" . }}{{ if .Values.acl.kubernetes.enabled }}true{{ end }}{{ end -}}
{{- end -}}

{{/* The input document for `kvnode acl apply`. */}}
{{- define "kvnode.aclDocument" -}}
{{- $acl := .Values.acl -}}
{{- $metrics := dict "Name" "kvnode-metrics" "Description" "For Prometheus" "Rules" "agent_prefix \"\" { policy = \"read\" }" -}}
{{- $jobs := dict "Name" "kvnode-jobs" "Description" "For helm test, and for scaling down" "Rules" (.Files.Get "files/jobs.hcl") -}}
{{- $tokens := list -}}
{{- range $key := list "metrics" "jobs" -}}
{{- $tokens = append $tokens (dict "SecretID" (printf "@/etc/kvnode/acl/%s" $key) "Description" (printf "kvnode-%s" $key) "Policies" (list (dict "Name" (printf "kvnode-%s" $key)))) -}}
{{- end -}}
{{- $document := dict "Policies" (concat (list $metrics $jobs) $acl.policies) "Roles" $acl.roles "Tokens" $tokens -}}
{{- if $acl.kubernetes.enabled -}}
{{- $config := dict "Host" "https://kubernetes.default.svc" "CACert" "@/etc/kvnode/reviewer/ca.crt" "ServiceAccountJWT" "@/etc/kvnode/reviewer/token" -}}
{{- $_ := set $document "AuthMethods" (list (dict "Name" "kubernetes" "Type" "kubernetes" "MaxTokenTTL" $acl.kubernetes.maxTokenTTL "Config" $config)) -}}
{{- $rules := list -}}
{{- range $acl.kubernetes.bindingRules }}{{ $rules = append $rules (merge (dict "AuthMethod" "kubernetes") .) }}{{ end -}}
{{- $_ := set $document "BindingRules" $rules -}}
{{- end -}}
{{- toPrettyJson $document -}}
{{- end -}}
