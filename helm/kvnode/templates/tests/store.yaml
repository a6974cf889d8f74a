{{- include "kvnode.values" . -}}
{{- if .Values.tests.enabled }}
{{- $fullname := include "kvnode.fullname" . }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "kvnode.jobMetadata" (dict "pod" true "root" . "name" (include "kvnode.named" (list . "test")) "component" "test" "annotations" (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded")) | nindent 2 }}
spec:
  activeDeadlineSeconds: 120
  {{- include "kvnode.jobPod" (dict "root" . "account" "" "fsGroup" false) | nindent 2 }}
  containers:
    - name: test
      image: {{ include "kvnode.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      env:
        {{- include "kvnode.clientEnv" . | nindent 8 }}
        {{- with include "kvnode.tokenEnv" (dict "root" . "key" "jobs") }}
        {{- . | nindent 8 }}
        {{- end }}
        - name: PODS
          value: {{ range until (int .Values.replicas) }}{{ if . }} {{ end }}{{ include "kvnode.scheme" $ }}://{{ $fullname }}-{{ . }}.{{ include "kvnode.headless" $ }}.{{ $.Release.Namespace }}.svc:{{ $.Values.ports.http }}{{ end }}
        # The pod's UID makes the key and value unique to this run without a random value in the template.
        - name: VALUE
          valueFrom:
            fieldRef:
              fieldPath: metadata.uid
      command:
        - sh
        - -euc
        - |
          {{- .Files.Get "files/test.sh" | nindent 10 }}
      {{- include "kvnode.jobContainer" (dict "root" .) | nindent 6 }}
      {{- with include "kvnode.clientMounts" . }}
      volumeMounts:
        {{- . | nindent 8 }}
      {{- end }}
  {{- with include "kvnode.clientVolumes" . }}
  volumes:
    {{- . | nindent 4 }}
  {{- end }}
{{- end }}
