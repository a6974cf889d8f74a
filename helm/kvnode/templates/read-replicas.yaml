{{- include "kvnode.values" . -}}
{{- if .Values.readReplicas.enabled }}
{{- $name := include "kvnode.readName" . }}
{{- $selector := include "kvnode.readerLabels" . | fromYaml }}
{{- $storage := .Values.persistence }}
{{- $mode := default $storage.mode .Values.readReplicas.mode }}
{{- $replicas := include "kvnode.readerCount" . }}
{{- $marker := empty $replicas | ternary (dict "kvnode/replicas" "omitted") dict }}
{{- $annotations := merge $marker .Values.statefulSetAnnotations }}
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.readHeadless" .)
    "component" "reader-peers") | nindent 2 }}
spec:
  clusterIP: None
  # A read replica becomes ready only after the leader has reached it by name.
  publishNotReadyAddresses: true
  {{- with include "kvnode.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - name: raft
      port: {{ .Values.ports.raft }}
      targetPort: raft
    - name: http
      port: {{ .Values.ports.http }}
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" $name
    "component" "reader-client"
    "labels" .Values.readReplicas.service.labels
    "annotations" .Values.readReplicas.service.annotations) | nindent 2 }}
spec:
  {{- include "kvnode.serviceSpec" (dict "root" .
    "service" .Values.readReplicas.service
    "path" "readReplicas.service") | nindent 2 }}
  selector:
    {{- toYaml $selector | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" $name
    "component" "reader"
    "annotations" $annotations) | nindent 2 }}
spec:
  serviceName: {{ include "kvnode.readHeadless" . }}
  {{- with $replicas }}
  replicas: {{ . }}
  {{- end }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: {{ .Values.minReadySeconds }}
  revisionHistoryLimit: {{ .Values.revisionHistoryLimit }}
  {{- if eq $mode "perPod" }}
  # Read replicas hold only copies, so deleting their claims loses no data.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Delete
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml (merge (dict) $selector .Values.podLabels .Values.commonLabels) | nindent 8 }}
      {{- include "kvnode.podAnnotations" . | nindent 6 }}
    spec:
      {{- include "kvnode.podSpec" (dict "root" .
        "component" "reader"
        "own" $name
        "headless" (include "kvnode.readHeadless" .)
        "selector" $selector
        "mode" $mode) | nindent 6 }}
  {{- if eq $mode "perPod" }}
  volumeClaimTemplates:
    - {{- include "kvnode.claimTemplate" (dict "root" .
        "selector" $selector
        "size" (default $storage.perPod.size .Values.readReplicas.size)
        "class" .Values.readReplicas.storageClass
        "own" $name) | nindent 6 }}
  {{- end }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" $name "component" "reader") | nindent 2 }}
spec:
  maxUnavailable: 1
  {{- with .Values.podDisruptionBudget.unhealthyPodEvictionPolicy }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
{{- end }}
{{- with .Values.readReplicas.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "kvnode.metadata" (dict "root" $ "name" $name "component" "reader") | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ $name }}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics:
    {{- with .targetCPUUtilizationPercentage }}
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: {{ . }}
    {{- end }}
    {{- with .metrics }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- end -}}
