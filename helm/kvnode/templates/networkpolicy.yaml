{{- include "kvnode.values" . -}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvnode.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    {{- include "kvnode.nodeSelector" . | nindent 4 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Only kvnode pods may connect to the Raft port.
    - from:
        - podSelector:
            {{- include "kvnode.nodeSelector" . | nindent 12 }}
      ports:
        - port: {{ .Values.ports.raft }}
          protocol: TCP
    - ports:
        - port: {{ .Values.ports.http }}
          protocol: TCP
      {{- with .Values.networkPolicy.allowHttpFrom }}
      from:
        - podSelector:
            matchLabels:
              {{- include "kvnode.releaseLabels" $ | nindent 14 }}
        {{- include "kvnode.evaluated" (dict "value" . "root" $) | nindent 8 }}
      {{- end }}
    {{- if .Values.dnsService.enabled }}
    - ports:
        {{- range list "UDP" "TCP" }}
        - port: {{ include "kvnode.dnsPort" $ }}
          protocol: {{ . }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- include "kvnode.evaluated" (dict "value" . "root" $) | nindent 4 }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            {{- include "kvnode.nodeSelector" . | nindent 12 }}
      ports:
        - port: {{ .Values.ports.raft }}
          protocol: TCP
        - port: {{ .Values.ports.http }}
          protocol: TCP
    # DNS servers can run in a pod, on the host or outside the cluster. TCP is needed because the response for a dozen
    # pods does not fit in one datagram.
    - ports:
        {{- range .Values.networkPolicy.dnsPorts }}
        - port: {{ . }}
          protocol: UDP
        - port: {{ . }}
          protocol: TCP
        {{- end }}
    {{- if or (include "kvnode.usesApi" .) (include "kvnode.reviewsTokens" .) }}
    # No selector can match the API server's address.
    - ports:
        {{- range .Values.networkPolicy.apiServerPorts }}
        - port: {{ . }}
          protocol: TCP
        {{- end }}
    {{- end }}
    {{- if and .Values.acl.enabled .Values.acl.oidc.enabled }}
    {{- $url := urlParse .Values.acl.oidc.discoveryURL }}
    {{- $defaultPort := eq $url.scheme "http" | ternary "80" "443" }}
    {{- $port := regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default $defaultPort }}
    # No selector can match the host name of the OIDC provider, whose keys and tokens may also be on other hosts.
    - ports:
        {{- range list "443" $port | uniq }}
        - port: {{ . }}
          protocol: TCP
        {{- end }}
    {{- end }}
    {{- if .Values.networkPolicy.allowHealthChecks }}
    # Health checks may reach any pod, but no address outside Kubernetes.
    - to:
        - namespaceSelector: {}
    {{- end }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- include "kvnode.evaluated" (dict "value" . "root" $) | nindent 4 }}
    {{- end }}
{{- end }}
