{{- include "kvnode.values" . -}}
{{- /*
One file for each pod that may found the cluster; the agent of kvnode-1 reads kvnode-1.toml and goes on without it when
there is none. So a pod that `kubectl scale` adds has no number and can only join, whatever it finds when it starts. The
StatefulSet does not mention the number: changing `replicas` changes this object and restarts nobody, and a node that
holds data does not look at it.
*/ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $annotations := .Values.peerSecret.automatic | empty | ternary dict (dict "kvnode/peer-secret" "automatic") }}
  {{- include "kvnode.metadata" (dict "root" . "name" (include "kvnode.named" (list . "bootstrap")) "annotations" $annotations) | nindent 2 }}
data:
  {{- if and .Values.bootstrap (gt (int .Values.replicas) 0) }}
  {{- range until (int .Values.replicas) }}
  {{ include "kvnode.fullname" $ }}-{{ . }}.toml: |
    bootstrap_expect = {{ int $.Values.replicas }}
  {{- end }}
  {{- else }}
  {}
  {{- end }}
