{{- include "kvnode.values" . -}}
{{- /* A suspended CronJob is only a template: `kubectl create job --from` starts a run. */ -}}
{{- if .Values.loadTest.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "kvnode.jobMetadata" (dict "root" .
    "name" (include "kvnode.named" (list . "load-test" "CronJob"))
    "component" "test") | nindent 2 }}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      ttlSecondsAfterFinished: 86400
      template:
        metadata:
          {{- include "kvnode.jobPodMetadata" (dict "root" . "component" "test") | nindent 10 }}
        spec:
          {{- include "kvnode.withJobExtras" (list . (include "kvnode.loadTestPod" .)) | nindent 10 }}
{{- end }}

{{- define "kvnode.loadTestPod" -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false) }}
containers:
  - name: load
    {{- include "kvnode.imageFields" . | nindent 4 }}
    args:
      {{- $command := list "bench" "--verify" "--prefix=load-test/$(POD_NAME)/" }}
      {{- concat $command .Values.loadTest.args | toYaml | nindent 6 }}
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "jobs") | nindent 6 }}
      - name: POD_NAME
        valueFrom:
          fieldRef:
            fieldPath: metadata.name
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
