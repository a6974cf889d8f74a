{{- define "kvnode.https" -}}
{{- if and .Values.tls.enabled .Values.tls.http -}}true{{- end -}}
{{- end -}}

{{- define "kvnode.scheme" -}}
http{{ if include "kvnode.https" . }}s{{ end }}
{{- end -}}

{{- define "kvnode.tlsSecretName" -}}
{{- $existing := eq .Values.tls.source "existingSecret" | ternary .Values.tls.existingSecret "" -}}
{{- $existing | default (include "kvnode.named" (list . "tls")) -}}
{{- end -}}

{{/* List of DNS names for the certificate that all pods share. Arguments: (list $ namespace). */}}
{{- define "kvnode.tlsNames" -}}
{{- $namespace := last . -}}
{{- with first . -}}
{{- $names := list "localhost" -}}
{{- $spaced := list -}}
{{- $clusterDomain := .Values.clusterDomain -}}
{{- range $service := list (include "kvnode.fullname" .) (printf "*.%s" (include "kvnode.headless" .)) -}}
{{- $spaced = append $spaced $service -}}
{{- end -}}
{{- if .Values.readReplicas.enabled -}}
{{- $spaced = append $spaced (include "kvnode.readName" .) -}}
{{- $spaced = append $spaced (printf "*.%s" (include "kvnode.readHeadless" .)) -}}
{{- end -}}
{{- if .Values.leaderService.enabled -}}
{{- $spaced = append $spaced (include "kvnode.leaderName" .) -}}
{{- end -}}
{{- range $name := $spaced -}}
{{- /* OpenSSL ignores a wildcard that is followed by only one label. */ -}}
{{- if not (hasPrefix "*" $name) }}{{ $names = append $names $name }}{{ end -}}
{{- $host := printf "%s.%s" $name $namespace -}}
{{- $names = concat $names (list $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host $clusterDomain)) -}}
{{- end -}}
{{- toYaml (concat $names .Values.tls.extraNames) -}}
{{- end -}}
{{- end -}}

{{/* Name of the Secret that holds the peer secret, or empty if there is none. */}}
{{- define "kvnode.peerSecretName" -}}
{{- if .Values.peerSecret.existingSecret -}}
{{- .Values.peerSecret.existingSecret -}}
{{- else if .Values.peerSecret.generate -}}
{{- /*
Never truncate this name. If it changed, an upgrade would generate a new secret, and old and new pods would reject each
other.
*/ -}}
{{- printf "%s-peer-secret" (include "kvnode.fullname" .) -}}
{{- end -}}
{{- end -}}

{{- define "kvnode.generatesTls" -}}
{{- if and .Values.tls.enabled (eq .Values.tls.source "generated") -}}true{{- end -}}
{{- end -}}

{{- define "kvnode.generatesPeerSecret" -}}
{{- if and .Values.peerSecret.generate (not .Values.peerSecret.existingSecret) -}}true{{- end -}}
{{- end -}}

{{/* Non-empty if a Job generates Secrets. */}}
{{- define "kvnode.makesSecrets" -}}
{{- if or (include "kvnode.acl" .) (include "kvnode.generatesTls" .) (include "kvnode.generatesPeerSecret" .) -}}
true
{{- end -}}
{{- end -}}
