{{- include "kvnode.values" . -}}
{{- /*
The secrets Job generates the tokens that nodes and clients mount. This Job registers those tokens and their policies in
the cluster, and deletes the objects that it applied here earlier and the values no longer list. It is idempotent,
because Argo CD runs it on every sync.
*/ -}}
{{- if include "kvnode.acl" . }}
{{- $name := include "kvnode.aclName" . }}
{{- $reviewer := printf "%s-reviewer" (include "kvnode.fullname" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" $name "component" "acl") | nindent 2 }}
data:
  access.json: |
    {{- include "kvnode.aclDocument" . | nindent 4 }}
  {{- with include "kvnode.appDocument" . }}
  applications.json: |
    {{- . | nindent 4 }}
  application-policy.json: |
    {{- include "kvnode.appPolicyDocument" $ | nindent 4 }}
  {{- end }}
{{- if gt (int .Values.replicas) 0 }}
---
{{- /*
This runs after a restore, which imports ACLs only into a cluster that has none, and is then kept, because its log lists
the restored objects that it kept. It needs retries because some nodes may not have ACLs enabled yet during a rolling
restart. A late retry is harmless, because it reads the current ConfigMap. Without pods it could only fail, so the
upgrade that starts them runs it.
*/}}
{{- $restores := not (empty (include "kvnode.restores" .)) }}
{{- $deadline := add 900 ($restores | ternary .Values.restore.activeDeadlineSeconds 0) }}
{{ include "kvnode.hookJob" (dict "root" .
  "name" $name
  "component" "acl"
  "hook" "post-install,post-upgrade,post-rollback"
  "weight" 5
  "keep" $restores
  "persists" (include "kvnode.isOffline" .)
  "retries" 8
  "deadline" $deadline
  "pod" (include "kvnode.aclPod" (list . (include "kvnode.aclScript" .)))
  "input" (print (include "kvnode.aclDocument" .) (include "kvnode.appDocument" .) (include "kvnode.appPolicyDocument" .))) }}
{{- $keepsRules := and (include "kvnode.hasAppToken" .) (kindIs "invalid" .Values.acl.applicationToken.rules) }}
{{- if and $keepsRules (not (include "kvnode.isOffline" .)) }}
---
{{- /* Only a rollback may widen the token without rules in the values, and a Job cannot see which hook runs it. */}}
{{ include "kvnode.hookJob" (dict "root" .
  "name" (include "kvnode.named" (list . "acl-rollback" "Job"))
  "component" "acl"
  "hook" "post-rollback"
  "weight" 4
  "retries" 8
  "deadline" 900
  "pod" (include "kvnode.aclPod" (list . (print "exec " (include "kvnode.applyAppPolicy" .) " --rollback")))) }}
{{- end }}
{{- end }}
{{- if .Values.acl.kubernetes.enabled }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kvnode.metadata" (dict "root" . "name" $reviewer "component" "acl") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" $reviewer
    "component" "acl"
    "annotations" (dict "kubernetes.io/service-account.name" $reviewer)) | nindent 2 }}
# Kubernetes fills in the token.
type: kubernetes.io/service-account-token
---
# Allows TokenReviews and SubjectAccessReviews. These permissions cannot be limited to a namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- $binding := dict "root" . "name" (printf "%s-%s" .Release.Namespace $reviewer) "component" "acl" }}
  {{- omit (include "kvnode.metadata" $binding | fromYaml) "namespace" | toYaml | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:auth-delegator
subjects:
  - kind: ServiceAccount
    name: {{ $reviewer }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}

{{- define "kvnode.applyAppPolicy" -}}
kvnode kubernetes apply-application-policy --policy={{ include "kvnode.appPolicyName" . }}
{{- end -}}

{{- define "kvnode.aclScript" -}}
{{- if and .Values.restore.enabled (include "kvnode.isOffline" .) -}}
until kvnode kv list --count kvnode/restored; do sleep 2; done # kubectl starts this Job and the restore together
{{ end -}}
{{- if include "kvnode.appDocument" . -}}
apply_application_token() {
  {{- if include "kvnode.hasAppToken" . }}
  {{ include "kvnode.applyAppPolicy" . }} --file=/etc/kvnode/access/application-policy.json
  {{- else }}
  kvnode acl apply --owner=helm/application-policy --prune /etc/kvnode/access/application-policy.json
  {{- end }}
  kvnode acl apply --owner=helm/applications --force --prune --keep-restored /etc/kvnode/access/applications.json
}
{{- if kindIs "bool" .Values.acl.applicationToken.enabled }}
apply_application_token
{{- else }}
# Data that has the chart's ACLs without this token gets it only on request.
policies=$(kvnode acl policy list --output json)
case $policies in
  *'[managed by helm/application-policy]'*) apply_application_token ;;
  *'[managed by helm]'*) echo "no token for applications; acl.applicationToken.enabled=true adds one" ;;
  *) apply_application_token ;;
esac
{{- end }}
{{- else -}}
# After a rollback, the token of a later revision stays, but not the access that its rules have added.
{{ include "kvnode.applyAppPolicy" . }}
{{- end }}
exec kvnode acl apply --owner=helm --force --prune --keep-restored /etc/kvnode/access/access.json
{{- end -}}

{{/* Arguments: (list $ script). */}}
{{- define "kvnode.aclPod" -}}
{{- $script := last . -}}
{{- with first . -}}
{{- $name := include "kvnode.aclName" . -}}
{{- $reviewer := printf "%s-reviewer" (include "kvnode.fullname" .) -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false "persists" (include "kvnode.isOffline" .)) }}
containers:
  - name: acl
    {{- include "kvnode.imageFields" . | nindent 4 }}
    # The owner omits the release's name, so that a release adopts the restored objects that its values list.
    command:
      - sh
      - -euc
      - |
        {{- $script | nindent 8 }}
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "management") | nindent 6 }}
    {{- include "kvnode.jobContainer" (dict "root" .) | nindent 4 }}
    volumeMounts:
      - name: access
        mountPath: /etc/kvnode/access
        readOnly: true
      - name: tokens
        mountPath: /etc/kvnode/acl
        readOnly: true
      {{- if include "kvnode.hasAppToken" . }}
      - name: application-token
        mountPath: /etc/kvnode/application
        readOnly: true
      {{- end }}
      {{- if .Values.acl.kubernetes.enabled }}
      - name: reviewer
        mountPath: /etc/kvnode/reviewer
        readOnly: true
      {{- end }}
      {{- if .Values.acl.oidc.enabled }}
      - name: oidc
        mountPath: /etc/kvnode/oidc
        readOnly: true
      {{- end }}
      {{- with include "kvnode.clientMounts" . }}
      {{- . | nindent 6 }}
      {{- end }}
volumes:
  - name: access
    configMap:
      name: {{ $name }}
  - name: tokens
    secret:
      secretName: {{ $name }}
      items:
        {{- range include "kvnode.storedTokens" . | fromYaml | keys | sortAlpha }}
        - key: {{ . }}
          path: {{ . }}
        {{- end }}
  {{- if include "kvnode.hasAppToken" . }}
  - name: application-token
    secret:
      secretName: {{ include "kvnode.applicationSecretName" . }}
  {{- end }}
  {{- if .Values.acl.kubernetes.enabled }}
  - name: reviewer
    secret:
      secretName: {{ $reviewer }}
  {{- end }}
  {{- if .Values.acl.oidc.enabled }}
  - name: oidc
    secret:
      secretName: {{ .Values.acl.oidc.existingSecret | quote }}
      items:
        - key: {{ .Values.acl.oidc.existingSecretKey | quote }}
          path: client-secret
  {{- end }}
  {{- with include "kvnode.clientVolumes" . }}
  {{- . | nindent 2 }}
  {{- end }}
{{- end -}}
{{- end -}}
