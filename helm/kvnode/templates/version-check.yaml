{{- include "kvnode.values" . -}}
{{- /*
Stop an upgrade or a rollback before it changes any pod, if its image cannot start, rejects the settings or is too old
for the data. `helm rollback` runs the hooks of the revision that it returns to. `kubectl apply` cannot wait for a Job,
so it gets none.
*/ -}}
{{- if and .Values.versionCheck.enabled (not (include "kvnode.isOffline" .)) }}
{{- $name := include "kvnode.named" (list . "version-check") }}
{{ include "kvnode.hookJob" (dict "root" .
  "name" $name
  "component" "version-check"
  "hook" "pre-upgrade,pre-rollback"
  "weight" -5
  "retries" 0
  "deadline" 240
  "showsLog" true
  "podAnnotations" (include "kvnode.checkedFiles" . | fromJson)
  "pod" (include "kvnode.versionCheckPod" .)) }}
{{- end }}

{{/*
The Job's input, as pod annotations: a voter's settings, arguments and variables. The Job mounts none of the objects
that they refer to, because this upgrade may be about to create or correct those.
*/}}
{{- define "kvnode.checkedFiles" -}}
{{- $fullname := include "kvnode.fullname" . -}}
{{- $pod := include "kvnode.podSpec" (dict "root" .
  "component" "server"
  "own" $fullname
  "headless" (include "kvnode.headless" .)
  "selector" dict
  "mode" .Values.persistence.mode) | fromYaml -}}
{{- $container := first $pod.containers -}}
{{- /* Stand-ins for the chart's own references, whose values are always valid. */ -}}
{{- $token := "00000000-0000-4000-8000-000000000001" -}}
{{- $standIns := dict
  "POD_NAME" (printf "%s-0" $fullname)
  "POD_NAMESPACE" .Release.Namespace
  "KVNODE_CLEAR_COPY_MARKER" ""
  "KVNODE_ACL_INITIAL_MANAGEMENT" $token
  "KVNODE_ACL_DNS_TOKEN" $token -}}
{{- $env := list -}}
{{- range $container.env -}}
{{- $hasStandIn := and (hasKey $standIns .name) (hasKey . "valueFrom") -}}
{{- $env = append $env ($hasStandIn | ternary (dict "name" .name "value" (get $standIns .name)) .) -}}
{{- end -}}
{{- $isHidden := not (empty (include "kvnode.mayHaveHiddenSettings" .)) -}}
{{- $node := dict "args" (rest $container.args) "env" $env "hasHiddenSettings" $isHidden -}}
{{- $settings := include "kvnode.replacesSettings" . | empty | ternary .Values.settings dict -}}
{{- dict "kvnode/node" (toJson $node) "kvnode/settings" (toJson $settings) | toJson -}}
{{- end -}}

{{/* As in the level check, this upgrade or sync may be about to create the certificate and the PriorityClass. */}}
{{- define "kvnode.versionCheckPod" -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false "omitsNodePriority" true) }}
containers:
  - name: version-check
    {{- include "kvnode.imageFields" . | nindent 4 }}
    command:
      - sh
      - -c
      - |
        kvnode kubernetes check-version "$0" && exit 0
        [ $? != 2 ] || echo "The image is older than the chart. Upgrade or roll back both together. No pod was changed." >&2
        exit 1
      - /etc/kvnode/settings
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "jobs") | nindent 6 }}
    {{- include "kvnode.jobContainer" (dict "root" .) | nindent 4 }}
    volumeMounts:
      - name: kvnode-checked
        mountPath: /etc/kvnode/settings
        readOnly: true
      {{- with include "kvnode.clientMounts" . }}
      {{- . | nindent 6 }}
      {{- end }}
volumes:
  - name: kvnode-checked
    downwardAPI:
      items:
        - path: node
          fieldRef:
            fieldPath: metadata.annotations['kvnode/node']
        - path: settings.json
          fieldRef:
            fieldPath: metadata.annotations['kvnode/settings']
  {{- with include "kvnode.clientVolumes" . }}
  {{- . | nindent 2 }}
      optional: true
  {{- end }}
{{- end -}}
