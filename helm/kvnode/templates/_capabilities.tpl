{{/*
Non-empty under a plain `helm template`, which knows no kinds at all, unlike Helm with a cluster, Flux and Argo CD. Its output
goes to `kubectl apply`, which treats hooks as ordinary objects.
*/}}
{{- define "kvnode.isOffline" -}}
{{- if not (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") -}}true{{- end -}}
{{- end -}}

{{/* Non-empty if the cluster may have the API. */}}
{{- define "kvnode.hasPrometheus" -}}
{{- if or (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1") (include "kvnode.isOffline" .) -}}true{{- end -}}
{{- end -}}

{{- define "kvnode.hasGateway" -}}
{{- if or (.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1") (include "kvnode.isOffline" .) -}}true{{- end -}}
{{- end -}}

{{/*
Non-empty if `lookup` reaches a cluster. Every namespace has the first object. The list, which needs another permission, serves for
a namespace that Helm is about to create.
*/}}
{{- define "kvnode.canLookUp" -}}
{{- if or (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") (lookup "v1" "ConfigMap" .Release.Namespace "") -}}true{{- end -}}
{{- end -}}
