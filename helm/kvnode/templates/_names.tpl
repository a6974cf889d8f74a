{{/* The chart name, or `nameOverride`. */}}
{{- define "kvnode.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/*
Name of the voters' StatefulSet, and the prefix of all other names. It is limited to 52 characters because the pods'
revision label adds 11 and a label value is limited to 63. Service names must start with a letter and contain no dots.
*/}}
{{- define "kvnode.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- $release := .Release.Name | replace "." "-" -}}
{{- if regexMatch "^[0-9]" $release -}}
{{- printf "%s-%s" $name $release | trunc 52 | trimSuffix "-" -}}
{{- else if contains $name $release -}}
{{- $release | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" $release $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Name of another object. Arguments: (list $ "suffix" "Kind"); the kind is optional. If the name exceeds the limit for
that kind, the prefix is truncated and a hash is added to keep names unique.
*/}}
{{- define "kvnode.named" -}}
{{- $limits := dict "StatefulSet" 52 "CronJob" 52 -}}
{{- $limit := get $limits (last .) | default 63 -}}
{{- $base := include "kvnode.fullname" (first .) -}}
{{- $ending := index . 1 -}}
{{- $name := printf "%s-%s" $base $ending -}}
{{- if gt (len $name) $limit -}}
{{- $room := sub (sub $limit (len $ending)) 8 | int -}}
{{- $name = printf "%s-%s-%s" (trunc $room $base | trimSuffix "-") (sha256sum $base | trunc 6) $ending -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "kvnode.headless" -}}
{{- include "kvnode.named" (list . "headless" "Service") -}}
{{- end -}}

{{- define "kvnode.backupName" -}}
{{- include "kvnode.named" (list . "backup" "CronJob") -}}
{{- end -}}

{{- define "kvnode.leaderName" -}}
{{- include "kvnode.named" (list . "leader" "Service") -}}
{{- end -}}

{{- define "kvnode.bootstrapName" -}}
{{- include "kvnode.named" (list . "bootstrap") -}}
{{- end -}}

{{- define "kvnode.settingsName" -}}
{{- include "kvnode.named" (list . "settings") -}}
{{- end -}}

{{/* Name of the ACL Job, its ConfigMap and the Secret with the tokens. */}}
{{- define "kvnode.aclName" -}}
{{- include "kvnode.fullname" . }}-acl
{{- end -}}

{{/* Name of the Secret with the token for applications. */}}
{{- define "kvnode.applicationSecretName" -}}
{{- include "kvnode.fullname" . }}-app-token
{{- end -}}

{{/* Labels that select all pods of this release. Never change them: selectors are immutable. */}}
{{- define "kvnode.releaseLabels" -}}
app.kubernetes.io/name: {{ include "kvnode.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kvnode.selectorLabels" -}}
{{ include "kvnode.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end -}}

{{/*
Name, namespace, labels and annotations of an object. Only "root" is required, and "name" defaults to kvnode.fullname:
(dict "root" $ "name" "…" "component" "server" "labels" map "annotations" map "namespace" "…")
*/}}
{{- define "kvnode.metadata" -}}
{{- $own := dict
  "helm.sh/chart" (printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-")
  "app.kubernetes.io/managed-by" .root.Release.Service
  "app.kubernetes.io/version" .root.Chart.AppVersion
  "app.kubernetes.io/component" (.component | default "server") -}}
{{- $release := include "kvnode.releaseLabels" .root | fromYaml -}}
name: {{ .name | default (include "kvnode.fullname" .root) | quote }}
namespace: {{ .namespace | default .root.Release.Namespace | quote }}
labels:
  {{- toYaml (merge $release $own (.labels | default dict) .root.Values.commonLabels) | nindent 2 }}
{{- with merge (dict) (.annotations | default dict) .root.Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "kvnode.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "kvnode.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/*
Read replicas have their own names and selector, so that the main Services and disruption budget cover only voters.
*/}}
{{- define "kvnode.readName" -}}
{{- include "kvnode.named" (list . "read" "StatefulSet") -}}
{{- end -}}

{{- define "kvnode.readHeadless" -}}
{{- include "kvnode.named" (list . "read-headless" "Service") -}}
{{- end -}}

{{- define "kvnode.readerLabels" -}}
{{ include "kvnode.releaseLabels" . }}
app.kubernetes.io/component: reader
{{- end -}}

{{/* LabelSelector that matches voters and read replicas. */}}
{{- define "kvnode.nodeSelector" -}}
matchLabels:
{{- if .Values.readReplicas.enabled }}
  {{- include "kvnode.releaseLabels" . | nindent 2 }}
matchExpressions:
  - key: app.kubernetes.io/component
    operator: In
    values: [server, reader]
{{- else }}
  {{- include "kvnode.selectorLabels" . | nindent 2 }}
{{- end -}}
{{- end -}}

{{- define "kvnode.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end -}}

{{- define "kvnode.imageFields" -}}
image: {{ include "kvnode.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}
