{{- include "kvnode.values" . -}}
{{- /*
Before an upgrade lowers `replicas`, remove the departing members while they are still running. Argo CD runs this on
every sync, including the first, so the Job checks that the StatefulSet exists and is shrinking.
*/ -}}
{{- if and .Values.membership.preUpgradeHook (gt (int .Values.replicas) 0) }}
{{- $name := include "kvnode.named" (list . "scale" "Job") }}
{{- $rule := dict
  "apiGroups" (list "apps")
  "resources" (list "statefulsets")
  "resourceNames" (list (include "kvnode.fullname" .))
  "verbs" (list "get") }}
{{ include "kvnode.jobAccount" (dict "root" .
  "name" $name
  "component" "scale"
  "hook" "pre-upgrade"
  "rules" (list $rule)) }}
---
{{ include "kvnode.hookJob" (dict "root" .
  "name" $name
  "component" "scale"
  "hook" "pre-upgrade"
  "retries" 2
  "deadline" 300
  "pod" (include "kvnode.scalePod" .)) }}
{{- end }}

{{- define "kvnode.scalePod" -}}
{{- $name := include "kvnode.named" (list . "scale" "Job") -}}
{{ include "kvnode.jobPod" (dict "root" . "account" $name "fsGroup" false) }}
containers:
  - name: scale
    {{- include "kvnode.imageFields" . | nindent 4 }}
    args: [kubernetes, scale-down, "--to={{ int .Values.replicas }}", "--statefulset={{ include "kvnode.fullname" . }}"]
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "jobs") | nindent 6 }}
    {{- include "kvnode.jobContainer" (dict "root" .) | nindent 4 }}
    volumeMounts:
      - name: api-access
        mountPath: /var/run/secrets/kubernetes.io/serviceaccount
        readOnly: true
      {{- with include "kvnode.clientMounts" . }}
      {{- . | nindent 6 }}
      {{- end }}
volumes:
  - name: api-access
    {{- include "kvnode.apiAccess" . | nindent 4 }}
  {{- with include "kvnode.clientVolumes" . }}
  {{- . | nindent 2 }}
  {{- end }}
{{- end -}}
