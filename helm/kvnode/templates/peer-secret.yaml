{{- include "kvnode.values" . -}}
{{- /*
A running release gets its peer secret with the line `allow-none`. This CronJob removes the line once that is safe. The
chart cannot read the Secret, so every release has the CronJob, which otherwise only reads it.
*/ -}}
{{- if and (include "kvnode.generatesPeerSecret" .) .Values.peerSecret.requireSchedule }}
{{- $name := include "kvnode.named" (list . "peer-secret" "CronJob") }}
{{- $update := dict
  "apiGroups" (list "")
  "resources" (list "secrets")
  "resourceNames" (list (include "kvnode.peerSecretName" .))
  "verbs" (list "get" "patch") }}
{{ include "kvnode.jobAccount" (dict "root" . "name" $name "component" "secrets" "rules" (list $update)) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "kvnode.jobMetadata" (dict "root" . "name" $name "component" "secrets") | nindent 2 }}
spec:
  schedule: {{ .Values.peerSecret.requireSchedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 900
      template:
        metadata:
          {{- include "kvnode.jobPodMetadata" (dict "root" . "component" "secrets") | nindent 10 }}
        spec:
          {{- $pod := include "kvnode.peerSecretPod" (dict "root" . "name" $name) }}
          {{- include "kvnode.withJobExtras" (list . $pod) | nindent 10 }}
{{- end }}

{{- define "kvnode.peerSecretPod" -}}
{{ include "kvnode.jobPod" (dict "root" .root "account" .name "fsGroup" false) }}
{{- with .root }}
containers:
  - name: peer-secret
    {{- include "kvnode.imageFields" . | nindent 4 }}
    args:
      - kubernetes
      - require-peer-secret
      - --peer-secret={{ include "kvnode.peerSecretName" . }}
      - --peer-secret-key={{ .Values.peerSecret.key }}
    env:
      {{- /* No other token may read the members' settings, and the peer secret already gives full access. */}}
      {{- include "kvnode.jobEnv" (dict "root" . "key" "management") | nindent 6 }}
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
{{- end }}
{{- end -}}
