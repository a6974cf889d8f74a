{{/*
The protections that a release has unless its values decide otherwise. After kvnode.values, `acl.enabled` is a boolean
that tells whether the chart manages ACLs, and so does kvnode.acl.
*/}}

{{/* Resolve `acl.enabled: null`, and set `acl.automatic` if that enables ACLs. */}}
{{- define "kvnode.settleAcl" -}}
{{- $acl := .Values.acl -}}
{{- if kindIs "invalid" $acl.enabled -}}
{{- $_ := set $acl "enabled" (empty (include "kvnode.setsOwnAcl" .)) -}}
{{- $_ := set $acl "automatic" $acl.enabled -}}
{{- end -}}
{{- end -}}

{{/* Non-empty if `settings` or the extras turn ACLs on or off. */}}
{{- define "kvnode.setsOwnAcl" -}}
{{- $given := include "kvnode.givenSettings" . | fromJson -}}
{{- $inline := `(?is)\bacl.(enabled|datacenter)\b|\bacl"?\s*[=:]?\s*\{.*\benabled\b` -}}
{{- if or (hasKey $given "acl_enabled") (regexMatch $inline $given.hcl) -}}true{{- end -}}
{{- end -}}
