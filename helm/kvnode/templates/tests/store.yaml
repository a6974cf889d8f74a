{{- include "kvnode.values" . -}}
{{- /*
The pod stays after the test, because `helm test --logs` reads its log afterwards. `kubectl apply` would run it.
*/ -}}
{{- if and .Values.tests.enabled (not (include "kvnode.isOffline" .)) }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "kvnode.jobMetadata" (dict
    "pod" true
    "root" .
    "name" (include "kvnode.named" (list . "test"))
    "component" "test"
    "annotations" (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation")) | nindent 2 }}
spec:
  activeDeadlineSeconds: 300
  {{- include "kvnode.withJobExtras" (list . (include "kvnode.testPod" .)) | nindent 2 }}
{{- end }}

{{- define "kvnode.testPod" -}}
{{- $fullname := include "kvnode.fullname" . -}}
{{ include "kvnode.jobPod" (dict "root" . "fsGroup" false) }}
containers:
  - name: test
    {{- include "kvnode.imageFields" . | nindent 4 }}
    env:
      {{- include "kvnode.jobEnv" (dict "root" . "key" "jobs") | nindent 6 }}
      - name: STATEFULSET
        value: {{ $fullname | quote }}
      - name: POD_DOMAIN
        value: {{ include "kvnode.headless" . }}.{{ .Release.Namespace }}.svc
      - name: CLUSTER_DOMAIN
        value: {{ .Values.clusterDomain | quote }}
      - name: POD_SCHEME
        value: {{ include "kvnode.scheme" . }}
      - name: POD_PORT
        value: {{ .Values.ports.http | quote }}
      # The pod's UID makes the key and value unique to this run without a random value in the template.
      - name: VALUE
        valueFrom:
          fieldRef:
            fieldPath: metadata.uid
    command:
      - sh
      - -euc
      - |
        {{- .Files.Get "files/test.sh" | nindent 8 }}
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
