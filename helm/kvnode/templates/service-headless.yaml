{{- include "kvnode.values" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (dict "root" .
    "name" (include "kvnode.headless" .)
    "component" "peers"
    "labels" .Values.headlessService.labels
    "annotations" .Values.headlessService.annotations) | nindent 2 }}
spec:
  clusterIP: None
  # Pods must discover each other before they are ready, because readiness requires an elected leader.
  publishNotReadyAddresses: true
  {{- with include "kvnode.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "kvnode.selectorLabels" . | nindent 4 }}
  ports:
    # SRV lookups use this port name: _raft._tcp.
    - name: raft
      port: {{ .Values.ports.raft }}
      targetPort: raft
    - name: http
      port: {{ .Values.ports.http }}
      targetPort: http
