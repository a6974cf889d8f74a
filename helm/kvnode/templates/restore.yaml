{{- include "kvnode.values" . -}}
{{- /* This runs only after the first install. Upgrades never restore a snapshot. */ -}}
{{- if .Values.restore.enabled }}
{{- $name := include "kvnode.named" (list . "restore" "Job") }}
{{ include "kvnode.hookJob" (dict "root" .
  "name" $name
  "component" "restore"
  "hook" "post-install"
  "keep" true
  "showsLog" true
  "finalExitCode" 3
  "retries" 3
  "deadline" .Values.restore.activeDeadlineSeconds
  "pod" (include "kvnode.restorePod" .)) }}
{{- end }}

{{- define "kvnode.restorePod" -}}
{{- $url := .Values.restore.s3Url -}}
{{- $identity := .Values.restore.identity -}}
{{ include "kvnode.jobPod" (dict "root" .
  "account" (empty $url | ternary "" .Values.backup.s3.serviceAccountName)
  "fsGroup" true) }}
containers:
  - name: restore
    {{- include "kvnode.imageFields" . | nindent 4 }}
    command:
      - sh
      - -euc
      - |
        {{- .Files.Get "files/restore.sh" | nindent 8 }}
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "management") | nindent 6 }}
      - name: TIMEOUT
        value: {{ .Values.restore.activeDeadlineSeconds | int64 | quote }}
      - name: SNAPSHOT
        value: {{ $url | default (printf "/backup/%s" .Values.restore.file) | quote }}
      {{- with .Values.restore.source }}
      - name: SOURCE
        value: {{ . | quote }}
      {{- end }}
      {{- if .Values.restore.allowSkipped }}
      - name: ALLOW_SKIPPED
        value: "true"
      {{- end }}
      {{- if and .Values.acl.automatic (eq (include "kvnode.knownPolicy" .) "deny") }}
      - name: REQUIRE_TOKENS
        value: "true"
      {{- end }}
      {{- if $identity.existingSecret }}
      - name: KVNODE_AGE_IDENTITY_FILE
        value: {{ printf "/etc/kvnode/age/%s" $identity.key | quote }}
      {{- end }}
      {{- if $url }}
      {{- include "kvnode.s3Env" . | nindent 6 }}
      {{- end }}
    {{- include "kvnode.jobContainer" (dict "root" . "resources" .Values.backup.resources) | nindent 4 }}
    volumeMounts:
      {{- if not $url }}
      - name: backup
        mountPath: /backup
        readOnly: true
      {{- end }}
      {{- if $identity.existingSecret }}
      - name: age-identity
        mountPath: /etc/kvnode/age
        readOnly: true
      {{- end }}
      # Scratch space for unpacking and checking the snapshot. The root file system is read-only.
      - name: kvnode-tmp
        mountPath: /tmp
      {{- with include "kvnode.clientMounts" . }}
      {{- . | nindent 6 }}
      {{- end }}
volumes:
  {{- if not $url }}
  - name: backup
    persistentVolumeClaim:
      claimName: {{ .Values.restore.existingClaim | quote }}
      readOnly: true
  {{- end }}
  {{- with $identity.existingSecret }}
  # The Secret may be deleted after the restore, and Argo CD runs this Job on every sync.
  - name: age-identity
    secret:
      secretName: {{ . | quote }}
      optional: true
  {{- end }}
  - name: kvnode-tmp
    emptyDir: {}
  {{- with include "kvnode.clientVolumes" . }}
  {{- . | nindent 2 }}
  {{- end }}
{{- end -}}
