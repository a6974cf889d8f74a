{{- include "kvnode.values" . -}}
{{- /*
The secrets Job generates the tokens that nodes and clients mount. This Job registers those tokens and their policies in
the cluster, and deletes the objects that it created earlier and the values no longer list. It is idempotent,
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
the restored objects that it deleted. It needs retries because some nodes may not have ACLs enabled yet during a rolling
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
  "pod" (include "kvnode.aclPod" .)
  "input" (print (include "kvnode.aclDocument" .) (include "kvnode.appDocument" .))) }}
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

{{- define "kvnode.aclPod" -}}
{{- $name := include "kvnode.aclName" . -}}
{{- $reviewer := printf "%s-reviewer" (include "kvnode.fullname" .) -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false "persists" (include "kvnode.isOffline" .)) }}
containers:
  - name: acl
    {{- include "kvnode.imageFields" . | nindent 4 }}
    # The owner omits the release's name, so that a release takes over the objects that it restores from another.
    command:
      - sh
      - -euc
      - |
        {{- if and .Values.restore.enabled (include "kvnode.isOffline" .) }}
        until kvnode kv list --count kvnode/restored; do sleep 2; done # kubectl starts this Job and the restore together
        {{- end }}
        {{- if include "kvnode.appDocument" . }}
        policies=$(kvnode acl policy list --output json)
        apply_application_token() {
          {{- if and (include "kvnode.hasAppToken" .) (kindIs "invalid" .Values.acl.applicationToken.rules) }}
          # The default rules must not widen a policy that a restore has brought.
          case $policies in *'[managed by helm/application-policy]'*) true ;; *) false ;; esac ||
          {{- end }}
          kvnode acl apply --owner=helm/application-policy --prune /etc/kvnode/access/application-policy.json
          # An older image ignores the variable, whereas it would reject the option.
          KVNODE_KEEP_RESTORED=true kvnode acl apply --owner=helm/applications --prune /etc/kvnode/access/applications.json
        }
        {{- if kindIs "bool" .Values.acl.applicationToken.enabled }}
        apply_application_token
        {{- else }}
        # Data that has the chart's ACLs without this token gets it only on request.
        case $policies in
          *'[managed by helm/application-policy]'*) apply_application_token ;;
          *'[managed by helm]'*) echo "no token for applications; acl.applicationToken.enabled=true adds one" ;;
          *) apply_application_token ;;
        esac
        {{- end }}
        {{- end }}
        exec kvnode acl apply --owner=helm --prune /etc/kvnode/access/access.json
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
