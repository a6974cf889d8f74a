{{/* The chart name, or `nameOverride`. */}}
{{- define "kvnode.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/*
Name of the voters' StatefulSet, and the prefix of all other names. It is limited to 52 characters because the pods'
revision label adds 11 and a label value is limited to 63. Service names must start with a letter and contain no dots.
*/}}
{{- define "kvnode.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- $release := .Release.Name | replace "." "-" -}}
{{- if regexMatch "^[0-9]" $release -}}
{{- printf "%s-%s" $name $release | trunc 52 | trimSuffix "-" -}}
{{- else if contains $name $release -}}
{{- $release | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" $release $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Name of another object. Arguments: (list $ "suffix" "Kind"); the kind is optional. If the name exceeds the limit for
that kind, the prefix is truncated and a hash is added to keep names unique.
*/}}
{{- define "kvnode.named" -}}
{{- $limits := dict "StatefulSet" 52 "CronJob" 52 -}}
{{- $limit := get $limits (last .) | default 63 -}}
{{- $base := include "kvnode.fullname" (first .) -}}
{{- $ending := index . 1 -}}
{{- $name := printf "%s-%s" $base $ending -}}
{{- if gt (len $name) $limit -}}
{{- $room := sub (sub $limit (len $ending)) 8 | int -}}
{{- $name = printf "%s-%s-%s" (trunc $room $base | trimSuffix "-") (sha256sum $base | trunc 6) $ending -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "kvnode.headless" -}}
{{- include "kvnode.named" (list . "headless" "Service") -}}
{{- end -}}

{{/* Labels that select all pods of this release. Never change them: selectors are immutable. */}}
{{- define "kvnode.releaseLabels" -}}
app.kubernetes.io/name: {{ include "kvnode.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kvnode.selectorLabels" -}}
{{ include "kvnode.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end -}}

{{/*
Name, namespace, labels and annotations of an object. The last four arguments are optional:
(dict "root" $ "name" "…" "component" "server" "labels" map "annotations" map "namespace" "…")
*/}}
{{- define "kvnode.metadata" -}}
{{- $own := dict
  "helm.sh/chart" (printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-")
  "app.kubernetes.io/managed-by" .root.Release.Service
  "app.kubernetes.io/version" .root.Chart.AppVersion
  "app.kubernetes.io/component" (.component | default "server") -}}
{{- $release := include "kvnode.releaseLabels" .root | fromYaml -}}
name: {{ .name | quote }}
namespace: {{ .namespace | default .root.Release.Namespace | quote }}
labels:
  {{- toYaml (merge $release $own (.labels | default dict) .root.Values.commonLabels) | nindent 2 }}
{{- with merge (dict) (.annotations | default dict) .root.Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "kvnode.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "kvnode.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* Read replicas have their own names and selector, so that the main Services and disruption budget cover only voters. */}}
{{- define "kvnode.readName" -}}
{{- include "kvnode.named" (list . "read" "StatefulSet") -}}
{{- end -}}

{{- define "kvnode.readHeadless" -}}
{{- include "kvnode.named" (list . "read-headless" "Service") -}}
{{- end -}}

{{- define "kvnode.readerLabels" -}}
{{ include "kvnode.releaseLabels" . }}
app.kubernetes.io/component: reader
{{- end -}}

{{/* LabelSelector that matches voters and read replicas. */}}
{{- define "kvnode.nodeSelector" -}}
matchLabels:
{{- if .Values.readReplicas.enabled }}
  {{- include "kvnode.releaseLabels" . | nindent 2 }}
matchExpressions:
  - key: app.kubernetes.io/component
    operator: In
    values: [server, reader]
{{- else }}
  {{- include "kvnode.selectorLabels" . | nindent 2 }}
{{- end -}}
{{- end -}}

{{/* Non-empty if the pods call the API server to read their StatefulSet's size, list Services or label themselves. */}}
{{- define "kvnode.usesApi" -}}
{{- if or .Values.membership.automaticRemoval .Values.leaderService.enabled .Values.syncServices.enabled -}}true{{- end -}}
{{- end -}}

{{- define "kvnode.https" -}}
{{- if and .Values.tls.enabled .Values.tls.http -}}true{{- end -}}
{{- end -}}

{{- define "kvnode.scheme" -}}
http{{ if include "kvnode.https" . }}s{{ end }}
{{- end -}}

{{- define "kvnode.tlsSecretName" -}}
{{- default (include "kvnode.named" (list . "tls")) (eq .Values.tls.source "existingSecret" | ternary .Values.tls.existingSecret "") -}}
{{- end -}}

{{/* List of DNS names for the certificate that all pods share. Arguments: (list $ namespace). */}}
{{- define "kvnode.tlsNames" -}}
{{- $namespace := last . -}}
{{- with first . -}}
{{- $names := list "localhost" -}}
{{- $spaced := list -}}
{{- $clusterDomain := .Values.clusterDomain -}}
{{- range $service := list (include "kvnode.fullname" .) (printf "*.%s" (include "kvnode.headless" .)) -}}
{{- $spaced = append $spaced $service -}}
{{- end -}}
{{- if .Values.readReplicas.enabled -}}
{{- $spaced = append (append $spaced (include "kvnode.readName" .)) (printf "*.%s" (include "kvnode.readHeadless" .)) -}}
{{- end -}}
{{- if .Values.leaderService.enabled -}}
{{- $spaced = append $spaced (include "kvnode.named" (list . "leader" "Service")) -}}
{{- end -}}
{{- range $name := $spaced -}}
{{- /* OpenSSL ignores a wildcard that is followed by only one label. */ -}}
{{- if not (hasPrefix "*" $name) }}{{ $names = append $names $name }}{{ end -}}
{{- $names = concat $names (list (printf "%s.%s" $name $namespace) (printf "%s.%s.svc" $name $namespace) (printf "%s.%s.svc.%s" $name $namespace $clusterDomain)) -}}
{{- end -}}
{{- toYaml (concat $names .Values.tls.extraNames) -}}
{{- end -}}
{{- end -}}

{{/*
The setting cluster_hosts: each address that leads to an arbitrary pod. The nodes derive the shorter names and the cluster IPs
from a Service's full name. `*` is added only if clients can also use an address that the chart does not know. It is
not the default, because a user's alias of one pod would then name the cluster.
`settings.cluster_hosts` replaces the chart's names, and `extraClusterHosts` extends either list.
*/}}
{{- define "kvnode.clusterHosts" -}}
{{- $services := list (include "kvnode.fullname" .) (include "kvnode.headless" .) -}}
{{- $types := list .Values.service.type -}}
{{- if .Values.leaderService.enabled -}}
{{- $services = append $services (include "kvnode.named" (list . "leader" "Service")) -}}
{{- $types = append $types .Values.leaderService.type -}}
{{- end -}}
{{- if .Values.readReplicas.enabled -}}
{{- $services = concat $services (list (include "kvnode.readName" .) (include "kvnode.readHeadless" .)) -}}
{{- $types = append $types .Values.readReplicas.service.type -}}
{{- end -}}
{{- $hosts := list -}}
{{- range $services }}{{ $hosts = append $hosts (printf "%s.$(POD_NAMESPACE).svc.%s" . $.Values.clusterDomain) }}{{ end -}}
{{- $outside := without $types "ClusterIP" | empty | ternary list (list "*") -}}
{{- if .Values.ingress.enabled -}}
{{- range .Values.ingress.hosts }}{{ $outside = append $outside .host }}{{ end -}}
{{- end -}}
{{- if .Values.httpRoute.enabled }}{{ $outside = concat $outside (.Values.httpRoute.hostnames | default (list "*")) }}{{ end -}}
{{- if .Values.openshift.route.enabled }}{{ $outside = append $outside .Values.openshift.route.host }}{{ end -}}
{{- range $outside -}}
{{- $host := tpl (. | default "*") $ | default "*" -}}
{{- $hosts = append $hosts (contains "*" $host | ternary "*" $host) -}}
{{- end -}}
{{- if hasKey .Values.settings "cluster_hosts" }}{{ $hosts = .Values.settings.cluster_hosts | default list }}{{ end -}}
{{- range .Values.extraClusterHosts }}{{ $hosts = append $hosts (tpl . $) }}{{ end -}}
{{- uniq $hosts | join "," -}}
{{- end -}}

{{/* Name of the Secret that holds the peer secret, or empty if there is none. */}}
{{- define "kvnode.peerSecretName" -}}
{{- if .Values.peerSecret.existingSecret -}}
{{- .Values.peerSecret.existingSecret -}}
{{- else if .Values.peerSecret.generate -}}
{{- /*
Never truncate this name. If it changed, an upgrade would generate a new secret, and old and new pods would reject each
other.
*/ -}}
{{- printf "%s-peer-secret" (include "kvnode.fullname" .) -}}
{{- end -}}
{{- end -}}

{{/* Non-empty if a Job generates Secrets. */}}
{{- define "kvnode.makesSecrets" -}}
{{- if or (include "kvnode.acl" .) (and .Values.tls.enabled (eq .Values.tls.source "generated")) (and .Values.peerSecret.generate (not .Values.peerSecret.existingSecret)) -}}true{{- end -}}
{{- end -}}

{{/* Environment of a client pod: the address of the client Service and the TLS files. */}}
{{- define "kvnode.clientEnv" -}}
- name: CONSUL_HTTP_ADDR
  value: {{ include "kvnode.scheme" . }}://{{ include "kvnode.fullname" . }}:{{ .Values.service.port }}
{{- if include "kvnode.https" . }}
- name: CONSUL_CACERT
  value: /etc/kvnode/tls/ca.crt
{{- if .Values.tls.verifyClients }}
- name: CONSUL_CLIENT_CERT
  value: /etc/kvnode/tls/tls.crt
- name: CONSUL_CLIENT_KEY
  value: /etc/kvnode/tls/tls.key
{{- end }}
{{- end }}
{{- end -}}

{{- define "kvnode.clientMounts" -}}
{{- if include "kvnode.https" . -}}
- name: tls
  mountPath: /etc/kvnode/tls
  readOnly: true
{{- end }}
{{- end -}}

{{/* Volumes of a client pod. Without verifyClients, it gets the CA certificate but not the private key. */}}
{{- define "kvnode.clientVolumes" -}}
{{- if include "kvnode.https" . -}}
- name: tls
  secret:
    secretName: {{ include "kvnode.tlsSecretName" . | quote }}
    {{- if not .Values.tls.verifyClients }}
    items:
      - key: ca.crt
        path: ca.crt
    {{- end }}
{{- end }}
{{- end -}}

{{/* Projected volume with a short-lived service account token, the cluster's CA and the namespace. */}}
{{- define "kvnode.apiAccess" -}}
projected:
  sources:
    - serviceAccountToken:
        path: token
        expirationSeconds: 3600
    - configMap:
        name: kube-root-ca.crt
        items:
          - key: ca.crt
            path: ca.crt
    - downwardAPI:
        items:
          - path: namespace
            fieldRef:
              fieldPath: metadata.namespace
{{- end -}}

{{- define "kvnode.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end -}}

{{/* The storageClassName field. An empty argument omits it (the cluster's default), and "-" selects no class. */}}
{{- define "kvnode.storageClass" -}}
{{- if eq . "-" -}}
storageClassName: ""
{{- else if . -}}
storageClassName: {{ . | quote }}
{{- end -}}
{{- end -}}

{{/*
Like kvnode.storageClass, for a claim that the chart creates, with `global.storageClass` as the default. An existing
claim keeps its class, because the field is immutable. Arguments: (dict "root" $ "name" "…" "class" string).
*/}}
{{- define "kvnode.claimClass" -}}
{{- $class := .class -}}
{{- $global := .root.Values.global.storageClass -}}
{{- if and $global (not $class) -}}
{{- $present := lookup "v1" "PersistentVolumeClaim" .root.Release.Namespace .name -}}
{{- if or (not $present) (eq (dig "spec" "storageClassName" "" $present) $global) }}{{ $class = $global }}{{ end -}}
{{- end -}}
{{- include "kvnode.storageClass" $class -}}
{{- end -}}

{{- define "kvnode.sharedClaim" -}}
{{- default (include "kvnode.named" (list . "data")) .Values.persistence.shared.existingClaim -}}
{{- end -}}

{{/* Evaluate the templates in a user-supplied value. Arguments: (dict "root" $ "value" value). */}}
{{- define "kvnode.evaluated" -}}
{{- tpl (toYaml .value) .root -}}
{{- end -}}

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
{{- range eq $service.type "ClusterIP" | ternary (concat $balancer (list "nodePort" "externalTrafficPolicy")) (eq $service.type "NodePort" | ternary $balancer list) -}}
{{- if get $service . -}}
{{- fail (printf "%s.%s: not supported by a Service of type %s; remove it or change %s.type" $path . $service.type $path) -}}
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
{{- with $service.appProtocol | default ($https | empty | ternary "" "https") }}{{ $_ := set $port "appProtocol" . }}{{ end -}}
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

{{/* Convert a duration such as 20, "20s" or "1m30s" to seconds. */}}
{{- define "kvnode.seconds" -}}
{{- $text := toString . -}}
{{- $sum := 0.0 -}}
{{- if regexMatch "^[0-9.]+$" $text -}}
{{- $sum = float64 $text -}}
{{- else -}}
{{- range regexFindAll "[0-9.]+(ms|s|m|h)" $text -1 -}}
{{- $number := regexFind "^[0-9.]+" . | float64 -}}
{{- $unit := regexFind "[a-z]+$" . -}}
{{- $sum = addf $sum (mulf $number (get (dict "ms" 0.001 "s" 1.0 "m" 60.0 "h" 3600.0) $unit)) -}}
{{- end -}}
{{- end -}}
{{- $sum -}}
{{- end -}}

{{/* Convert a quantity such as 0.5, 100m or 1Gi to a number. Helm formats large plain numbers like 1.073741824e+09. */}}
{{- define "kvnode.amount" -}}
{{- $text := toString . -}}
{{- $units := dict "n" 1e-9 "u" 1e-6 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 1024.0 "Mi" 1048576.0 "Gi" 1073741824.0 "Ti" 1099511627776.0 "Pi" 1125899906842624.0 "Ei" 1152921504606846976.0 -}}
{{- mulf (regexFind "^[0-9.]+([eE][-+]?[0-9]+)?" $text | float64) (get $units (regexFind "([numkMGTPE]|[KMGTPE]i)$" $text) | default 1.0) -}}
{{- end -}}

{{/* Default for majority_wait_s: the rest of the grace period, up to 30 seconds. Empty if `settings` has a value. */}}
{{- define "kvnode.majorityWait" -}}
{{- if not (hasKey .Values.settings "majority_wait_s") -}}
{{- $stop := include "kvnode.seconds" (.Values.settings.shutdown_s | default 20) | float64 -}}
{{- $room := subf (float64 .Values.terminationGracePeriodSeconds) .Values.preStopSeconds $stop 1.0 -}}
{{- max 0 (min 30 (floor $room)) -}}
{{- end -}}
{{- end -}}

{{/* Reject combinations of values that the schema cannot check. */}}
{{- define "kvnode.validate" -}}
{{- if not .Values.enabled -}}
{{- fail "enabled: false works only in a parent chart that declares `condition: kvnode.enabled`" -}}
{{- end -}}
{{- if and .Values.extraClusterHosts (list .Values.extraEnv .Values.extraArgs | toJson | regexMatch `"KVNODE_CLUSTER_HOSTS"|"--?cluster-hosts`) -}}
{{- fail "extraClusterHosts: it would have no effect, because extraEnv or extraArgs sets cluster_hosts; list all names in one place" -}}
{{- end -}}
{{- if and (gt (len .Values.service.ipFamilies) 1) (not (contains "DualStack" .Values.service.ipFamilyPolicy)) -}}
{{- fail "service.ipFamilies: two families need service.ipFamilyPolicy PreferDualStack or RequireDualStack" -}}
{{- end -}}
{{- with .Values.readReplicas.autoscaling -}}
{{- if and .enabled (gt (int .minReplicas) (int .maxReplicas)) -}}
{{- fail (printf "readReplicas.autoscaling: minReplicas (%v) is above maxReplicas (%v)" .minReplicas .maxReplicas) -}}
{{- end -}}
{{- end -}}
{{- range $what, $of := dict "resources" .Values.resources "readReplicas.resources" .Values.readReplicas.resources "backup.resources" .Values.backup.resources -}}
{{- range $name, $request := $of.requests -}}
{{- $limit := get ($of.limits | default dict) $name -}}
{{- if and $limit (gt (include "kvnode.amount" $request | float64) (include "kvnode.amount" $limit | float64)) -}}
{{- fail (printf "%s: the %s request (%v) is above its limit (%v)" $what $name $request $limit) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if hasKey .Values.settings "majority_wait_s" -}}
{{- $shutdown := include "kvnode.seconds" (.Values.settings.shutdown_s | default 20) | float64 -}}
{{- $wait := include "kvnode.seconds" .Values.settings.majority_wait_s | float64 -}}
{{- if ge (addf $shutdown $wait .Values.preStopSeconds) (float64 .Values.terminationGracePeriodSeconds) -}}
{{- fail (printf "terminationGracePeriodSeconds: %v must exceed the sum of preStopSeconds (%v), settings.shutdown_s (%v) and settings.majority_wait_s (%v), or pods would be killed during graceful shutdown" .Values.terminationGracePeriodSeconds .Values.preStopSeconds $shutdown $wait) -}}
{{- end -}}
{{- end -}}
{{- $stop := include "kvnode.seconds" (.Values.settings.shutdown_s | default 20) | float64 -}}
{{- if .Values.membership.automaticRemoval -}}
{{- $removal := hasKey .Values.settings "removal_timeout_s" | ternary .Values.settings.removal_timeout_s 30 -}}
{{- $stop = addf $stop (include "kvnode.seconds" $removal | float64) -}}
{{- end -}}
{{- if ge (addf $stop .Values.preStopSeconds) (float64 .Values.terminationGracePeriodSeconds) -}}
{{- fail (printf "terminationGracePeriodSeconds: %v must exceed preStopSeconds (%v) plus the time for settings.shutdown_s and removal_timeout_s (%v), or pods would be killed during graceful shutdown" .Values.terminationGracePeriodSeconds .Values.preStopSeconds $stop) -}}
{{- end -}}
{{- if eq (int .Values.ports.http) (int .Values.ports.raft) -}}
{{- fail (printf "ports: http and raft are both %v; they must differ" .Values.ports.http) -}}
{{- end -}}
{{- if and .Values.metrics.serviceMonitor.enabled .Values.metrics.podMonitor.enabled -}}
{{- fail "metrics: serviceMonitor and podMonitor would scrape every pod twice; enable one of them" -}}
{{- end -}}
{{- if .Values.tls.enabled -}}
{{- if and .Values.tls.verifyClients (not .Values.tls.http) -}}
{{- fail "tls.verifyClients: client certificates require HTTPS; set tls.http=true, or tls.verifyClients=false" -}}
{{- end -}}
{{- if and (eq .Values.tls.source "existingSecret") (not .Values.tls.existingSecret) -}}
{{- fail "tls.existingSecret: required with tls.source=existingSecret; set it to a Secret with tls.crt, tls.key and ca.crt" -}}
{{- end -}}
{{- if and (eq .Values.tls.source "certManager") (not .Values.tls.certManager.issuerRef.name) -}}
{{- fail "tls.certManager.issuerRef.name: required with tls.source=certManager" -}}
{{- end -}}
{{- end -}}
{{- $s3 := .Values.backup.s3 -}}
{{- if .Values.backup.enabled -}}
{{- if not (or $s3.url .Values.backup.existingClaim .Values.backup.size) -}}
{{- fail "backup: set existingClaim, size or s3.url" -}}
{{- end -}}
{{- if and $s3.url .Values.backup.upload.image -}}
{{- fail "backup: upload cannot be combined with s3.url, because it reads the snapshots from a claim" -}}
{{- end -}}
{{- end -}}
{{- if and .Values.restore.enabled (not (or .Values.restore.existingClaim .Values.restore.s3Url)) -}}
{{- fail "restore: set existingClaim or s3Url to the location of the snapshot" -}}
{{- end -}}
{{- if and .Values.restore.enabled .Values.restore.source (regexMatch "^s3://.*[^/]$|\\.(snap|age)$" (.Values.restore.s3Url | default .Values.restore.file)) -}}
{{- fail "restore.source: it selects among the snapshots in a directory or S3 prefix, but file or s3Url names one snapshot; remove one of the two" -}}
{{- end -}}
{{- if and (or (and .Values.backup.enabled $s3.url) (and .Values.restore.enabled .Values.restore.s3Url)) (not (or $s3.existingSecret $s3.serviceAccountName)) -}}
{{- fail "backup.s3: set existingSecret (a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY) or serviceAccountName" -}}
{{- end -}}
{{- if and .Values.leaderService.enabled (eq .Values.serviceAccount.create false) (not .Values.serviceAccount.name) -}}
{{- fail "leaderService: the pods need a service account to label themselves; set serviceAccount.create or serviceAccount.name" -}}
{{- end -}}
{{- if and .Values.httpRoute.enabled (not .Values.httpRoute.parentRefs) -}}
{{- fail "httpRoute.parentRefs: at least one gateway is required" -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) -}}
{{- fail "ingress.hosts: at least one host is required" -}}
{{- end -}}
{{- end -}}
