{{- include "kvnode.values" . -}}
{{- /*
Allow all egress and no ingress for Job pods. In a default-deny namespace they could not otherwise reach the nodes, DNS,
the API server or backup storage. Hooks that run before the release's objects exist get a temporary policy of their own.
*/ -}}
{{- if .Values.networkPolicy.enabled }}
{{- /* If `helm test` is the only Job, the policy exists only during the test. */}}
{{- $stays := or .Values.backup.enabled .Values.restore.enabled (include "kvnode.runsFirst" .) }}
{{- if or $stays .Values.tests.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" (include "kvnode.named" (list . "jobs")) "component" "jobs" "annotations" ($stays | empty | ternary (include "kvnode.hookAnnotations" "test" | fromYaml) dict)) | nindent 2 }}
spec:
  {{- include "kvnode.jobTraffic" . | nindent 2 }}
{{- end }}
---
{{- if include "kvnode.runsFirst" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" (include "kvnode.named" (list . "jobs-hook")) "component" "jobs" "annotations" (include "kvnode.hookAnnotations" "pre-install,pre-upgrade" | fromYaml)) | nindent 2 }}
spec:
  {{- include "kvnode.jobTraffic" . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "kvnode.jobTraffic" -}}
podSelector:
  matchLabels:
    {{- include "kvnode.releaseLabels" . | nindent 4 }}
  matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values: [acl, backup, restore, scale, secrets, test]
policyTypes: [Ingress, Egress]
egress:
  - {}
{{- end -}}
