{{/*
The setting cluster_hosts: each address that leads to an arbitrary pod. The nodes derive the shorter names and the
cluster IPs from a Service's full name. `*` is added only if clients can also use an address that the chart does not
know. It is not the default, because a user's alias of one pod would then name the cluster. `settings.cluster_hosts`
replaces the chart's names, and `extraClusterHosts` extends either list.
*/}}
{{- define "kvnode.clusterHosts" -}}
{{- $services := list (include "kvnode.fullname" .) (include "kvnode.headless" .) -}}
{{- $types := list .Values.service.type -}}
{{- if .Values.leaderService.enabled -}}
{{- $services = append $services (include "kvnode.leaderName" .) -}}
{{- $types = append $types .Values.leaderService.type -}}
{{- end -}}
{{- if .Values.readReplicas.enabled -}}
{{- $services = concat $services (list (include "kvnode.readName" .) (include "kvnode.readHeadless" .)) -}}
{{- $types = append $types .Values.readReplicas.service.type -}}
{{- end -}}
{{- $hosts := list -}}
{{- range $services -}}
{{- $hosts = append $hosts (printf "%s.$(POD_NAMESPACE).svc.%s" . $.Values.clusterDomain) -}}
{{- end -}}
{{- $outside := without $types "ClusterIP" | empty | ternary list (list "*") -}}
{{- if .Values.ingress.enabled -}}
{{- range .Values.ingress.hosts }}{{ $outside = append $outside .host }}{{ end -}}
{{- end -}}
{{- if .Values.httpRoute.enabled -}}
{{- $outside = concat $outside (.Values.httpRoute.hostnames | default (list "*")) -}}
{{- end -}}
{{- if .Values.openshift.route.enabled }}{{ $outside = append $outside .Values.openshift.route.host }}{{ end -}}
{{- range $outside -}}
{{- $host := tpl (. | default "*") $ | default "*" -}}
{{- $hosts = append $hosts (contains "*" $host | ternary "*" $host) -}}
{{- end -}}
{{- if hasKey .Values.settings "cluster_hosts" }}{{ $hosts = .Values.settings.cluster_hosts | default list }}{{ end -}}
{{- range .Values.extraClusterHosts }}{{ $hosts = append $hosts (tpl . $) }}{{ end -}}
{{- uniq $hosts | join "," -}}
{{- end -}}

{{/* Listen address of the pods. `*` means every IP family that the host supports. */}}
{{- define "kvnode.listen" -}}
{{- $wanted := or (contains "DualStack" .Values.service.ipFamilyPolicy) (has "IPv6" .Values.service.ipFamilies) -}}
{{- and $wanted (eq .Values.listenAddress "0.0.0.0") | ternary "*" .Values.listenAddress -}}
{{- end -}}

{{/*
Spec of a client Service, without the selector. Arguments: (dict "root" $ "service" map "path" "service"). Fields that
do not apply to the Service type are rejected here, because Kubernetes would drop them or give a less clear error.
*/}}
{{- define "kvnode.serviceSpec" -}}
{{- $service := .service -}}
{{- $path := .path -}}
{{- $balancer := list "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" -}}
{{- $external := concat $balancer (list "nodePort" "externalTrafficPolicy") -}}
{{- $unsupported := dict "ClusterIP" $external "NodePort" $balancer -}}
{{- range get $unsupported $service.type | default list -}}
{{- if get $service . -}}
{{- fail (printf "%s.%s: not supported by a Service of type %s; remove it or change %s.type"
  $path . $service.type $path) -}}
{{- end -}}
{{- end -}}
{{- $spec := dict "type" $service.type -}}
{{- range concat $balancer (list "clusterIP" "externalTrafficPolicy" "sessionAffinity") -}}
{{- $key := . -}}
{{- with get $service . }}{{ $_ := set $spec $key . }}{{ end -}}
{{- end -}}
{{- $port := dict "name" "http" "port" ($service.port | default .root.Values.service.port) "targetPort" "http" -}}
{{- with $service.nodePort }}{{ $_ := set $port "nodePort" . }}{{ end -}}
{{- /* Azure would use appProtocol for a LoadBalancer's health probe and treat the redirect from / as a failure. */ -}}
{{- $https := and (include "kvnode.https" .root) (ne $service.type "LoadBalancer") -}}
{{- with $service.appProtocol | default ($https | empty | ternary "" "https") -}}
{{- $_ := set $port "appProtocol" . -}}
{{- end -}}
{{- $more := dict "root" .root "own" (list $port | toYaml) "more" ($service.extraPorts | default list) "key" "name" -}}
{{- $_ := set $spec "ports" (include "kvnode.replaced" $more | fromYamlArray) -}}
{{- toYaml $spec -}}
{{- with include "kvnode.ipFamilies" .root }}
{{ . }}
{{- end -}}
{{- end -}}

{{/* Container port of the DNS server. */}}
{{- define "kvnode.dnsPort" -}}
{{- $port := .Values.settings.dns_port | default 8600 | int -}}
{{- if lt $port 1 -}}
{{- fail "dnsService: settings.dns_port disables DNS; set a port, or set dnsService.enabled=false" -}}
{{- end -}}
{{- $port -}}
{{- end -}}

{{/* IP family fields for all Services. */}}
{{- define "kvnode.ipFamilies" -}}
{{- $families := dict -}}
{{- with .Values.service.ipFamilyPolicy }}{{ $_ := set $families "ipFamilyPolicy" . }}{{ end -}}
{{- with .Values.service.ipFamilies }}{{ $_ := set $families "ipFamilies" . }}{{ end -}}
{{- with $families }}{{ toYaml . }}{{ end -}}
{{- end -}}
