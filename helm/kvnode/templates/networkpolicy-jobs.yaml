{{- include "kvnode.values" . -}}
{{- /*
Allow all egress and no ingress for Job pods. In a default-deny namespace they could not otherwise reach the nodes, DNS,
the API server or backup storage. Hooks that run before the release's objects exist get a temporary policy of their own.
*/ -}}
{{- if .Values.networkPolicy.enabled }}
{{- $hasHooks := include "kvnode.runsFirst" . }}
{{- $hasJobs := or .Values.backup.enabled .Values.restore.enabled .Values.loadTest.enabled $hasHooks }}
{{- if or $hasJobs .Values.tests.enabled }}
{{- /*
The policy for `helm test` is not a hook, because `helm test --logs` expects every test hook to be a pod. Its name
differs from that of the hook which a failed test of chart 0.2.0 leaves behind.
*/}}
{{- $purpose := $hasJobs | empty | ternary "test" "jobs" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.named" (list . $purpose))
    "component" $purpose) | nindent 2 }}
spec:
  {{- include "kvnode.jobTraffic" . | nindent 2 }}
{{- end }}
---
{{- /* The upgrade check can depend on `lookup`, so it must not change the name of the policy above. */}}
{{- if or $hasHooks (include "kvnode.checksLevel" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.named" (list . "jobs-hook"))
    "component" "jobs"
    "annotations" (include "kvnode.hookAnnotations" "pre-install,pre-upgrade" | fromYaml)) | nindent 2 }}
spec:
  {{- include "kvnode.jobTraffic" . | nindent 2 }}
{{- end }}
{{- end }}

{{/* `version-check` is the hook of a rollback to chart 0.10.0, which runs under this policy. */}}
{{- define "kvnode.jobTraffic" -}}
podSelector:
  matchLabels:
    {{- include "kvnode.releaseLabels" . | nindent 4 }}
  matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values: [acl, backup, restore, scale, secrets, test, upgrade-check, version-check]
policyTypes: [Ingress, Egress]
egress:
  - {}
{{- end -}}
