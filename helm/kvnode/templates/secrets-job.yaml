{{- include "kvnode.values" . -}}
{{- /*
A Job generates the Secrets, because a random value in a template would change on every render (Argo CD has no
`lookup`). It creates only missing Secrets, so it is idempotent. The CronJob renews the certificate, and the pods reload
it without a restart.

The Job also stops an upgrade or a reinstall whose default ACLs would lock clients out (kubernetes/acl_gate.py).
*/ -}}
{{- if include "kvnode.makesSecrets" . }}
{{- $name := include "kvnode.named" (list . "secrets" "CronJob") }}
{{- $generated := include "kvnode.generatesTls" . }}
{{- $names := list }}
{{- $tlsSecret := include "kvnode.tlsSecretName" . }}
{{- if $generated }}{{ $names = list $tlsSecret (printf "%s-ca" $tlsSecret) }}{{ end }}
{{- if include "kvnode.acl" . }}{{ $names = append $names (include "kvnode.aclName" .) }}{{ end }}
{{- $update := dict
  "apiGroups" (list "")
  "resources" (list "secrets")
  "resourceNames" $names
  "verbs" (list "get" "patch") }}
{{- /* RBAC cannot limit "create" to a name, so this permission exists only while the hook runs. */}}
{{- $create := dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create") }}
{{- $hookNames := append $names (include "kvnode.aclName" .) | uniq }}
{{- if include "kvnode.generatesPeerSecret" . }}{{ $hookNames = append $hookNames (include "kvnode.peerSecretName" .) }}{{ end }}
{{- $hasAppToken := include "kvnode.hasAppToken" . }}
{{- if or $hasAppToken (include "kvnode.revokesAppToken" .) }}{{ $hookNames = append $hookNames (include "kvnode.applicationSecretName" .) }}{{ end }}
{{- $rules := list $create (merge (dict "resourceNames" $hookNames) $update) }}
{{- /* `kubectl apply` does not delete hooks, so the Job has its RoleBinding deleted with itself. */}}
{{- $isOffline := include "kvnode.isOffline" . }}
{{- if $isOffline }}
{{- $rules = append $rules (dict
  "apiGroups" (list "rbac.authorization.k8s.io")
  "resources" (list "rolebindings")
  "resourceNames" (list $name)
  "verbs" (list "patch" "delete")) }}
{{- end }}
{{- $rules = concat $rules (list
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list (include "kvnode.fullname" .)) "verbs" (list "get"))
  (dict "apiGroups" (list "apps") "resources" (list "controllerrevisions") "verbs" (list "list"))
  (dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" (list (printf "%s-0" (include "kvnode.fullname" .))) "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "persistentvolumeclaims") "verbs" (list "get"))) }}
{{ include "kvnode.jobAccount" (dict "root" .
  "name" $name
  "component" "secrets"
  "hook" "pre-install,pre-upgrade"
  "rules" $rules) }}
---
{{- $pod := include "kvnode.secretsPod" (dict "root" .
  "name" $name
  "generated" $generated
  "isHook" true
  "hasAppToken" $hasAppToken
  "temporary" $isOffline) }}
{{ include "kvnode.hookJob" (dict "root" .
  "name" $name
  "component" "secrets"
  "hook" "pre-install,pre-upgrade"
  "weight" -10
  "retries" 5
  "finalExitCode" 3
  "showsLog" true
  "deadline" 300
  "pod" $pod) }}
{{- if $generated }}
---
{{- $renewal := include "kvnode.named" (list . "renewal" "CronJob") }}
{{ include "kvnode.jobAccount" (dict "root" . "name" $renewal "component" "secrets" "rules" (list $update)) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "kvnode.jobMetadata" (dict "root" . "name" $name "component" "secrets") | nindent 2 }}
spec:
  schedule: {{ .Values.tls.generated.renewSchedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 2
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 300
      template:
        metadata:
          {{- include "kvnode.jobPodMetadata" (dict "root" . "component" "secrets") | nindent 10 }}
        spec:
          {{- $renewalPod := include "kvnode.secretsPod" (dict "root" . "name" $renewal "generated" $generated) }}
          {{- include "kvnode.withJobExtras" (list . $renewalPod) | nindent 10 }}
{{- end }}
{{- end }}

{{- define "kvnode.secretsPod" -}}
{{ include "kvnode.jobPod" (dict "root" .root "account" .name "fsGroup" false "omitsNodePriority" .isHook) }}
containers:
  - name: secrets
    {{- include "kvnode.imageFields" .root | nindent 4 }}
    args:
      - kubernetes
      - ensure-secrets
      {{- if .generated }}
      - --tls-secret={{ include "kvnode.tlsSecretName" .root }}
      - --tls-days={{ .root.Values.tls.generated.days }}
      {{- range include "kvnode.tlsNames" (list .root "$(POD_NAMESPACE)") | fromYamlArray }}
      - {{ printf "--tls-name=%s" . | quote }}
      {{- end }}
      {{- end }}
      {{- if .isHook }}
      - --statefulset={{ include "kvnode.fullname" .root }}
      {{- if include "kvnode.generatesPeerSecret" .root }}
      - --peer-secret={{ include "kvnode.peerSecretName" .root }}
      - --peer-secret-key={{ .root.Values.peerSecret.key }}
      {{- end }}
      {{- if .root.Values.acl.automatic }}
      {{- /* An older image rejects this flag, whereas it would ignore a variable and skip the check. */}}
      - |-
        {{- print "--lockout-error=" (include "kvnode.lockoutError" .root) | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if include "kvnode.acl" .root }}
      - --token-secret={{ include "kvnode.aclName" .root }}
      {{- range include "kvnode.tokenKeys" .root | fromYamlArray }}
      - --token-key={{ . }}
      {{- end }}
      {{- end }}
    env:
      {{- if .isHook }}
      - name: KVNODE_ACL_POLICY
        value: {{ include "kvnode.aclName" .root }}/{{ include "kvnode.nextPolicy" .root }}
      {{- if include "kvnode.revokesAppToken" .root }}
      - name: KVNODE_REVOKED_SECRET
        value: {{ include "kvnode.applicationSecretName" .root }}
      {{- end }}
      - name: KVNODE_CLAIM
        {{- $isShared := eq .root.Values.persistence.mode "shared" }}
        value: {{ $isShared | ternary (include "kvnode.sharedClaim" .root) (printf "data-%s-0" (include "kvnode.fullname" .root)) | quote }}
      {{- end }}
      # Read the namespace at run time, because kustomize may move the rendered objects to another one.
      - name: POD_NAMESPACE
        valueFrom:
          fieldRef:
            fieldPath: metadata.namespace
      {{- if .temporary }}
      {{- range $variable, $label := dict "JOB_NAME" "job-name" "JOB_UID" "controller-uid" }}
      - name: {{ $variable }}
        valueFrom:
          fieldRef:
            fieldPath: metadata.labels['batch.kubernetes.io/{{ $label }}']
      {{- end }}
      - name: KVNODE_TEMPORARY_BINDING
        value: {{ .name }}/$(JOB_NAME)/$(JOB_UID)
      {{- end }}
    {{- include "kvnode.jobContainer" (dict "root" .root) | nindent 4 }}
    volumeMounts:
      - name: api-access
        mountPath: /var/run/secrets/kubernetes.io/serviceaccount
        readOnly: true
  {{- if .hasAppToken }}
  {{- $token := include "kvnode.tokenRef" (dict "root" .root "key" "application") | fromYaml }}
  - name: application-token
    {{- include "kvnode.imageFields" .root | nindent 4 }}
    args: [kubernetes, ensure-secrets, --token-secret={{ $token.name }}, --token-key={{ $token.key }}]
    {{- include "kvnode.jobContainer" (dict "root" .root) | nindent 4 }}
    volumeMounts:
      - name: api-access
        mountPath: /var/run/secrets/kubernetes.io/serviceaccount
        readOnly: true
  {{- end }}
volumes:
  - name: api-access
    {{- include "kvnode.apiAccess" .root | nindent 4 }}
{{- end -}}
