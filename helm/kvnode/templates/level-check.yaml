{{- include "kvnode.values" . -}}
{{- /*
Stop an upgrade before it changes anything if the cluster's feature level is too low for a rolling update, which would
stall at one unready pod. Only the nodes know that level, so this takes a Job. Argo CD runs it on every sync, including
the first.
*/ -}}
{{- if include "kvnode.checksLevel" . }}
{{ include "kvnode.hookJob" (dict "root" .
  "name" (include "kvnode.named" (list . "level-check"))
  "component" "level-check"
  "hook" "pre-upgrade"
  "weight" -15
  "retries" 2
  "finalExitCode" 3
  "deadline" 240
  "showsLog" true
  "omitsExtras" true
  "pod" (include "kvnode.levelCheckPod" .)) }}
{{- end }}

{{/* The Secrets are optional, and the nodes' PriorityClass is omitted, because this upgrade or sync may create them. */}}
{{- define "kvnode.levelCheckPod" -}}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain -}}
{{- $release := dict
  "name" .Release.Name
  "namespace" .Release.Namespace
  "fullname" (include "kvnode.fullname" .)
  "replicas" (int .Values.replicas)
  "is_ephemeral" (eq .Values.persistence.mode "ephemeral")
  "data_dir" .Values.persistence.mountPath
  "headless_services" (list
    (printf "%s.%s." (include "kvnode.headless" .) $domain)
    (printf "%s.%s." (include "kvnode.readHeadless" .) $domain))
  "port" (int .Values.ports.http)
  "deployed_image" (include "kvnode.deployedImage" .) -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false "omitsNodePriority" true) }}
containers:
  - name: level-check
    {{- include "kvnode.imageFields" . | nindent 4 }}
    command:
      - python3
      - -c
      - |
        {{- .Files.Get "files/level_check.py" | nindent 8 }}
      - {{ toJson $release | quote }}
    {{- if or (include "kvnode.https" .) (include "kvnode.acl" .) }}
    env:
      {{- if include "kvnode.https" . }}
      {{- include "kvnode.tlsEnv" . | nindent 6 }}
      {{- end }}
      {{- with include "kvnode.tokenEnv" (dict "root" . "key" "jobs") }}
      {{- . | nindent 6 }}
            optional: true
      {{- end }}
    {{- end }}
    {{- include "kvnode.jobContainer" (dict "root" .) | nindent 4 }}
    {{- with include "kvnode.clientMounts" . }}
    volumeMounts:
      {{- . | nindent 6 }}
    {{- end }}
{{- with include "kvnode.clientVolumes" . }}
volumes:
  {{- . | nindent 2 }}
      optional: true
{{- end }}
{{- end -}}
