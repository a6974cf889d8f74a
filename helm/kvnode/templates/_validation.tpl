{{/* Reject combinations of values that the schema cannot check. */}}
{{- define "kvnode.validate" -}}
{{- if not .Values.enabled -}}
{{- fail "enabled: false works only in a parent chart that declares `condition: kvnode.enabled`" -}}
{{- end -}}
{{- include "kvnode.requireChoices" . -}}
{{- $extras := list .Values.extraEnv .Values.extraArgs | toJson -}}
{{- if and .Values.extraClusterHosts (regexMatch `"KVNODE_CLUSTER_HOSTS"|"--?cluster-hosts` $extras) -}}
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
{{- range $what, $of := dict
  "resources" .Values.resources
  "readReplicas.resources" .Values.readReplicas.resources
  "backup.resources" .Values.backup.resources -}}
{{- range $name, $request := $of.requests -}}
{{- $limit := get ($of.limits | default dict) $name -}}
{{- if and $limit (gt (include "kvnode.amount" $request | float64) (include "kvnode.amount" $limit | float64)) -}}
{{- fail (printf "%s: the %s request (%v) is above its limit (%v)" $what $name $request $limit) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if hasKey .Values.settings "majority_wait_s" -}}
{{- $shutdown := include "kvnode.shutdownSeconds" . | float64 -}}
{{- $wait := include "kvnode.seconds" .Values.settings.majority_wait_s | float64 -}}
{{- if ge (addf $shutdown $wait .Values.preStopSeconds) (float64 .Values.terminationGracePeriodSeconds) -}}
{{- fail (printf "terminationGracePeriodSeconds: %v must exceed the sum of preStopSeconds (%v), settings.shutdown_s (%v) and settings.majority_wait_s (%v), or pods would be killed during graceful shutdown"
  .Values.terminationGracePeriodSeconds .Values.preStopSeconds $shutdown $wait) -}}
{{- end -}}
{{- end -}}
{{- $stop := include "kvnode.shutdownSeconds" . | float64 -}}
{{- if .Values.membership.automaticRemoval -}}
{{- $removal := hasKey .Values.settings "removal_timeout_s" | ternary .Values.settings.removal_timeout_s 30 -}}
{{- $stop = addf $stop (include "kvnode.seconds" $removal | float64) -}}
{{- end -}}
{{- if ge (addf $stop .Values.preStopSeconds) (float64 .Values.terminationGracePeriodSeconds) -}}
{{- fail (printf "terminationGracePeriodSeconds: %v must exceed preStopSeconds (%v) plus the time for settings.shutdown_s and removal_timeout_s (%v), or pods would be killed during graceful shutdown"
  .Values.terminationGracePeriodSeconds .Values.preStopSeconds $stop) -}}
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
{{- $restore := .Values.restore -}}
{{- if and $restore.enabled (not (or $restore.existingClaim $restore.s3Url)) -}}
{{- fail "restore: set existingClaim or s3Url to the location of the snapshot" -}}
{{- end -}}
{{- $location := $restore.s3Url | default $restore.file -}}
{{- if and $restore.enabled $restore.source (regexMatch "^s3://.*[^/]$|\\.(snap|age)$" $location) -}}
{{- fail "restore.source: it selects among the snapshots in a directory or S3 prefix, but file or s3Url names one snapshot; remove one of the two" -}}
{{- end -}}
{{- $usesS3 := or (and .Values.backup.enabled $s3.url) (and $restore.enabled $restore.s3Url) -}}
{{- if and $usesS3 (not (or $s3.existingSecret $s3.serviceAccountName)) -}}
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

{{/* For the notes: the `enabled` value of each disabled section whose other values differ from the defaults. */}}
{{- define "kvnode.unusedSections" -}}
{{- $off := list -}}
{{- range $name, $defaults := omit (.Files.Get "files/defaults.json" | fromJson) "openshift" -}}
{{- if and (kindIs "map" $defaults) (hasKey $defaults "enabled") -}}
{{- $given := get $.Values $name -}}
{{- $plain := dict -}}
{{- include "kvnode.filled" (list $plain $defaults true) -}}
{{- /* The restore Job uses values from the backup section. */}}
{{- $used := or $given.enabled (and (eq $name "backup") $.Values.restore.enabled) -}}
{{- if not (or $used (eq (omit $given "enabled" "automatic" | toJson) (omit $plain "enabled" | toJson))) -}}
{{- $off = append $off (printf "%s.enabled" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- join ", " $off -}}
{{- end -}}
