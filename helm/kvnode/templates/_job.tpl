{{/* The `jobs` values. They are missing after an upgrade with --reuse-values from an older chart. */}}
{{- define "kvnode.jobs" -}}
{{- toYaml (.Values.jobs | default dict) -}}
{{- end -}}

{{/* Like kvnode.metadata, for a Job or CronJob. Pass "pod" true for a pod that has no Job. */}}
{{- define "kvnode.jobMetadata" -}}
{{- $jobs := include "kvnode.jobs" .root | fromYaml -}}
{{- $podLabels := and .pod $jobs.podLabels | default dict -}}
{{- $podAnnotations := and .pod $jobs.podAnnotations | default dict -}}
{{- $labels := merge (dict) $podLabels ($jobs.labels | default dict) -}}
{{- $annotations := merge (dict) (.annotations | default dict) $podAnnotations ($jobs.annotations | default dict) -}}
{{- include "kvnode.metadata" (dict "root" .root
  "name" .name
  "component" .component
  "labels" $labels
  "annotations" $annotations) -}}
{{- end -}}

{{/*
Labels and annotations of a Job pod. Arguments: (dict "root" $ "component" name), and optionally "podAnnotations".
*/}}
{{- define "kvnode.jobPodMetadata" -}}
{{- $jobs := include "kvnode.jobs" .root | fromYaml -}}
{{- $own := include "kvnode.releaseLabels" .root | fromYaml -}}
{{- $own = merge $own (dict "app.kubernetes.io/component" .component) -}}
labels:
  {{- toYaml (merge $own ($jobs.podLabels | default dict) (.root.Values.commonLabels | default dict)) | nindent 2 }}
{{- with merge (dict)
  (.podAnnotations | default dict)
  ($jobs.podAnnotations | default dict)
  (.root.Values.commonAnnotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/*
Common fields of a Job's pod spec. Arguments: (dict "root" $ "fsGroup" bool), and optionally "account" name,
"persists" and "omitsNodePriority".
*/}}
{{- define "kvnode.jobPod" -}}
{{- $jobs := include "kvnode.jobs" .root | fromYaml -}}
restartPolicy: {{ empty .persists | ternary "Never" "OnFailure" }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .account }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $jobs.priorityClassName | default (and (not .omitsNodePriority) .root.Values.priorityClassName) }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- $security := $jobs.podSecurityContext | default .root.Values.podSecurityContext }}
{{- if and $security (not .fsGroup) }}
{{- $security = omit $security "fsGroup" "fsGroupChangePolicy" }}
{{- end }}
{{- with $security }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $jobs.nodeSelector | default .root.Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $jobs.tolerations | default .root.Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/*
Resources and security context of a Job container. Arguments: (dict "root" $ "resources" map); "resources" is optional.
*/}}
{{- define "kvnode.jobContainer" -}}
{{- $jobs := include "kvnode.jobs" .root | fromYaml -}}
{{- $resources := $jobs.resources | default dict }}
{{- if hasKey . "resources" }}
{{- /*
If one of the section's default entries is missing, the user removed it. Inherit only the other entries from `jobs`.
*/}}
{{- $others := dict
  "requests" (omit ($resources.requests | default dict) "cpu" "memory")
  "limits" (omit ($resources.limits | default dict) "memory") }}
{{- $resources = merge (dict) .resources $others }}
{{- end }}
{{- with $resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $jobs.securityContext | default .root.Values.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Add `jobs.extraEnv` and the other extras to a pod spec and all its containers. Arguments: (list $ yaml). */}}
{{- define "kvnode.withJobExtras" -}}
{{- $root := first . -}}
{{- $jobs := $root.Values.jobs -}}
{{- if or $jobs.extraEnv $jobs.extraEnvFrom $jobs.extraVolumes $jobs.extraVolumeMounts -}}
{{- $spec := last . | fromYaml -}}
{{- $lists := list (list $spec "volumes" $jobs.extraVolumes "name") -}}
{{- range concat ($spec.initContainers | default list) $spec.containers -}}
{{- $lists = append $lists (list . "env" $jobs.extraEnv "name") -}}
{{- $lists = append $lists (list . "volumeMounts" $jobs.extraVolumeMounts "mountPath") -}}
{{- if $jobs.extraEnvFrom -}}
{{- $sources := tpl (toYaml $jobs.extraEnvFrom) $root | fromYamlArray -}}
{{- $_ := set . "envFrom" (concat (.envFrom | default list) $sources) -}}
{{- end -}}
{{- end -}}
{{- range $lists -}}
{{- if index . 2 -}}
{{- $own := get (first .) (index . 1) | default list | toYaml -}}
{{- $all := include "kvnode.replaced" (dict "root" $root "own" $own "more" (index . 2) "key" (last .)) -}}
{{- $_ := set (first .) (index . 1) (fromYamlArray $all) -}}
{{- end -}}
{{- end -}}
{{- toYaml $spec -}}
{{- else -}}
{{- last . -}}
{{- end -}}
{{- end -}}

{{/* S3 endpoint and credentials, in the standard AWS environment variables. */}}
{{- define "kvnode.s3Env" -}}
{{- $s3 := .Values.backup.s3 -}}
- name: AWS_REGION
  value: {{ $s3.region | quote }}
{{- with $s3.endpoint }}
- name: AWS_ENDPOINT_URL
  value: {{ . | quote }}
{{- end }}
{{- with $s3.caCert }}
- name: S3_CA_CERT
  value: {{ . | quote }}
{{- end }}
{{- if $s3.existingSecret }}
{{- range $name := list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ $name }}
  valueFrom:
    secretKeyRef:
      name: {{ $s3.existingSecret | quote }}
      key: {{ $name }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Non-empty if a hook Job runs before the release's objects are created or updated. */}}
{{- define "kvnode.runsFirst" -}}
{{- if or (include "kvnode.makesSecrets" .) .Values.membership.preUpgradeHook .Values.versionCheck.enabled -}}
true
{{- end -}}
{{- end -}}

{{/* Annotations for the objects that a hook Job needs. They exist only during the install or upgrade. */}}
{{- define "kvnode.hookAnnotations" -}}
helm.sh/hook: {{ . }}
helm.sh/hook-weight: "-20"
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/*
A hook Job. Arguments:
(dict "root" $ "name" name "component" name "hook" events "retries" number "deadline" seconds "pod" yaml), and
optionally "weight" number, "keep" true to retain its log, "showsLog" true to print it on failure, "finalExitCode" for a
failure that must not be retried, "podAnnotations" map, "input" for data that it reads from elsewhere, and "omitsExtras"
true to leave out `jobs.extraVolumes` and the like, whose objects may not exist yet.

`kubectl apply` neither replaces a Job nor runs it again. Its Jobs therefore have a hash in their names, and are deleted
as soon as they finish, so that a return to earlier values runs them again. A failure would then leave no trace, so a
Job with "persists" retries until it succeeds.
*/}}
{{- define "kvnode.hookJob" -}}
{{- $isOffline := include "kvnode.isOffline" .root -}}
{{- $metadata := include "kvnode.jobPodMetadata" . -}}
{{- $pod := .pod -}}
{{- if not .omitsExtras }}{{ $pod = include "kvnode.withJobExtras" (list .root $pod) }}{{ end -}}
{{- $name := .name -}}
{{- if $isOffline -}}
{{- $hash := list $name $metadata $pod .input | toJson | sha256sum | trunc 8 -}}
{{- $name = printf "%s-%s" (trunc 54 $name | trimSuffix "-") $hash -}}
{{- end -}}
{{- $deletion := .keep | empty | ternary "before-hook-creation,hook-succeeded" "before-hook-creation" -}}
{{- $annotations := dict "helm.sh/hook" .hook "helm.sh/hook-delete-policy" $deletion -}}
{{- with .weight }}{{ $_ := set $annotations "helm.sh/hook-weight" (toString .) }}{{ end -}}
{{- /* Helm's own error names only the Job. Helm 3.17 ignores this annotation. */ -}}
{{- if .showsLog }}{{ $_ := set $annotations "helm.sh/hook-output-log-policy" "hook-failed" }}{{ end -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvnode.jobMetadata" (dict "root" .root
    "name" $name
    "component" .component
    "annotations" $annotations) | nindent 2 }}
spec:
  backoffLimit: {{ empty .persists | ternary .retries 2147483647 }}
  {{- with .finalExitCode }}
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {operator: In, values: [{{ . }}]}
        # The schema of Kubernetes 1.27 requires this field.
        onPodConditions: []
  {{- end }}
  {{- if not .persists }}
  activeDeadlineSeconds: {{ int64 .deadline }}
  {{- end }}
  {{- if and $isOffline (ne .component "restore") }}
  ttlSecondsAfterFinished: 0
  {{- end }}
  template:
    metadata:
      {{- $metadata | nindent 6 }}
    spec:
      {{- $pod | nindent 6 }}
{{- end -}}

{{/*
ServiceAccount, Role and RoleBinding for a Job. With "hook", they exist only while that hook runs. Arguments:
(dict "root" $ "name" name "component" name "hook" events "rules" list)
*/}}
{{- define "kvnode.jobAccount" -}}
{{- $annotations := dict -}}
{{- with .hook }}{{ $annotations = include "kvnode.hookAnnotations" . | fromYaml }}{{ end -}}
{{- $metadata := include "kvnode.metadata" (dict "root" .root
  "name" .name
  "component" .component
  "annotations" $annotations) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ .name | quote }}
    namespace: {{ .root.Release.Namespace | quote }}
{{- end -}}
