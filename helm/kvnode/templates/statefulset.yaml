{{- include "kvnode.values" . -}}
{{- include "kvnode.validate" . }}
{{- $fullname := include "kvnode.fullname" . }}
{{- $storage := .Values.persistence }}
{{- $selector := include "kvnode.selectorLabels" . | fromYaml }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $annotations := deepCopy .Values.statefulSetAnnotations }}
  {{- with include "kvnode.unmetGlobals" . }}{{ $_ := set $annotations "kvnode/warning" . }}{{ end }}
  {{- include "kvnode.metadata" (dict "root" . "annotations" $annotations) | nindent 2 }}
spec:
  serviceName: {{ include "kvnode.headless" . }}
  replicas: {{ .Values.replicas }}
  # Start all pods together. Readiness requires a quorum, so waiting for the first pod would block forever. This also
  # lets a rollback repair a failed rollout.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy.type }}
    {{- /* With `partition: 0`, every pod that is recreated during a failed rollout would get the broken revision. */}}
    {{- if and (eq .Values.updateStrategy.type "RollingUpdate") .Values.updateStrategy.partition }}
    rollingUpdate:
      partition: {{ .Values.updateStrategy.partition }}
    {{- end }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  revisionHistoryLimit: {{ .Values.revisionHistoryLimit }}
  {{- if eq $storage.mode "perPod" }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ $storage.perPod.retention.whenDeleted }}
    {{- /* Scaling to 0 stops the cluster, and must not delete every copy of its data. */}}
    whenScaled: {{ eq (int .Values.replicas) 0 | ternary "Retain" $storage.perPod.retention.whenScaled }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "kvnode.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      {{- /* Omit the chart version, so that a chart upgrade alone does not restart the pods. */}}
      labels:
        {{- toYaml (merge (dict) $selector .Values.podLabels .Values.commonLabels) | nindent 8 }}
      {{- include "kvnode.podAnnotations" . | nindent 6 }}
    spec:
      {{- include "kvnode.podSpec" (dict "root" .
        "component" "server"
        "own" $fullname
        "headless" (include "kvnode.headless" .)
        "selector" $selector
        "mode" $storage.mode) | nindent 6 }}
  {{- if or (eq $storage.mode "perPod") .Values.extraVolumeClaimTemplates }}
  volumeClaimTemplates:
    {{- if eq $storage.mode "perPod" }}
    - {{- include "kvnode.claimTemplate" (dict "root" .
        "selector" $selector
        "size" $storage.perPod.size
        "own" $fullname) | nindent 6 }}
    {{- end }}
    {{- with .Values.extraVolumeClaimTemplates }}
    {{- include "kvnode.evaluated" (dict "value" . "root" $) | nindent 4 }}
    {{- end }}
  {{- end }}
