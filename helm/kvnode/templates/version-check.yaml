{{- include "kvnode.values" . -}}
{{- /*
Stop an upgrade or a rollback before it changes any pod, if its image cannot start or is too old for the data. `helm rollback`
runs the hooks of the revision that it returns to. `kubectl apply` cannot wait for a Job, so it gets none.
*/ -}}
{{- if and .Values.versionCheck.enabled (not (include "kvnode.isOffline" .)) }}
{{- $name := include "kvnode.named" (list . "version-check") }}
{{ include "kvnode.hookJob" (dict "root" . "name" $name "component" "version-check" "hook" "pre-upgrade,pre-rollback" "weight" -5 "retries" 0 "deadline" 240 "showsLog" true "pod" (include "kvnode.versionCheckPod" .)) }}
{{- end }}

{{- define "kvnode.versionCheckPod" -}}
{{ include "kvnode.jobPod" (dict "root" . "account" "" "fsGroup" false) }}
containers:
  - name: version-check
    image: {{ include "kvnode.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command:
      - python3
      - -c
      - |
        {{- .Files.Get "files/version_check.py" | nindent 8 }}
    env:
      {{- include "kvnode.clientEnv" . | nindent 6 }}
      {{- with include "kvnode.tokenEnv" (dict "root" . "key" "jobs") }}
      {{- . | nindent 6 }}
      {{- end }}
    {{- include "kvnode.jobContainer" (dict "root" .) | nindent 4 }}
    {{- with include "kvnode.clientMounts" . }}
    volumeMounts:
      {{- . | nindent 6 }}
    {{- end }}
{{- with include "kvnode.clientVolumes" . }}
volumes:
  {{- . | nindent 2 }}
{{- end }}
{{- end -}}
