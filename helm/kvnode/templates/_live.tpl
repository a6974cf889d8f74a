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

{{/*
The spec of an existing StatefulSet as JSON. Arguments: (list $ name). It is empty under Argo CD and `helm template`, so use
it only to preserve what a running release already has. docs/operations/kubernetes/gitops.md lists each use.
*/}}
{{- define "kvnode.liveSpec" -}}
{{- (lookup "apps/v1" "StatefulSet" (first .).Release.Namespace (last .)).spec | default dict | toJson -}}
{{- end -}}

{{/* Like kvnode.liveSpec, for the StatefulSet's template of the data claims. */}}
{{- define "kvnode.liveClaim" -}}
{{- $spec := dict -}}
{{- range (include "kvnode.liveSpec" . | fromJson).volumeClaimTemplates -}}
{{- if eq .metadata.name "data" }}{{ $spec = .spec }}{{ end -}}
{{- end -}}
{{- toJson $spec -}}
{{- end -}}

{{/* The kvnode container of the existing voters, as JSON. It is empty whenever kvnode.liveSpec is. */}}
{{- define "kvnode.liveContainer" -}}
{{- $container := dict -}}
{{- range include "kvnode.liveSpec" (list . (include "kvnode.fullname" .)) | fromJson | dig "template" "spec" "containers" list -}}
{{- if eq .name "kvnode" }}{{ $container = . }}{{ end -}}
{{- end -}}
{{- toJson $container -}}
{{- end -}}

{{/* Non-empty if the nodes wait for the restore Job. `helm upgrade` does not run that Job, so it never starts the wait. */}}
{{- define "kvnode.awaitsRestore" -}}
{{- $isWaiting := false -}}
{{- range (include "kvnode.liveContainer" . | fromJson).env -}}
{{- if eq .name "KVNODE_AWAIT_RESTORE" }}{{ $isWaiting = true }}{{ end -}}
{{- end -}}
{{- if and .Values.restore.enabled (or .Release.IsInstall $isWaiting) -}}true{{- end -}}
{{- end -}}

{{/*
Turn on peerSecret.generate, and set peerSecret.automatic, for a new install with ACLs: without a secret, the peer port bypasses
them. The bootstrap ConfigMap records the decision for later upgrades; unlike the StatefulSet, it is not deleted to grow volumes.
Without `lookup` (Argo CD, helm template) every rendering looks like a new install. The Job therefore checks whether pods run
without a secret, and if so creates one that still accepts them.
*/}}
{{- define "kvnode.settlePeerSecret" -}}
{{- $secret := .Values.peerSecret -}}
{{- if and $secret.withAcl (not $secret.generate) (not $secret.existingSecret) -}}
{{- $present := lookup "v1" "ConfigMap" .Release.Namespace (include "kvnode.named" (list . "bootstrap")) -}}
{{- $recorded := dig "metadata" "annotations" "kvnode/peer-secret" "" (default dict $present) -}}
{{- $isNew := and .Release.IsInstall (not $present) (not (include "kvnode.mayHaveOwnPeerSecret" .)) -}}
{{- if or $recorded (and .Values.acl.enabled $isNew) -}}
{{- $_ := set $secret "generate" true -}}
{{- $_ := set $secret "automatic" true -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Decide whether DNS uses the chart's token. By default, pods that already serve DNS without it continue to do so: the token may
expose more names, and queries would fail until the Job has registered it at the end of the upgrade. Nor may it override a token
from the values. The chart cannot see into `extraEnvFrom` and configuration files, so those count unless the pods already use
the chart's token.
*/}}
{{- define "kvnode.settleDnsToken" -}}
{{- $acl := .Values.acl -}}
{{- if and $acl.enabled .Values.dnsService.enabled (kindIs "invalid" $acl.dnsToken) -}}
{{- $live := include "kvnode.liveContainer" . | fromJson -}}
{{- $servesDns := false -}}
{{- range $live.args -}}
{{- if hasPrefix "--dns-port=" . }}{{ $servesDns = true }}{{ end -}}
{{- end -}}
{{- $chartsToken := include "kvnode.tokenRef" (dict "root" . "key" "dns") | fromYaml -}}
{{- $isUsed := false -}}
{{- range $live.env -}}
{{- if deepEqual (pick (dig "valueFrom" "secretKeyRef" dict .) "name" "key") $chartsToken }}{{ $isUsed = true }}{{ end -}}
{{- end -}}
{{- $given := include "kvnode.givenSettings" . | fromJson -}}
{{- $hasOwn := or (pick $given "acl_dns_token" "acl_default_token") (regexMatch `(?i)acl.(dns.|default.)?token\b|\btokens\b` $given.hcl) -}}
{{- $mayHaveOwn := include "kvnode.hasHiddenSettings" . -}}
{{- $_ := set $acl "dnsToken" (and (not $hasOwn) (or $isUsed (not (or $mayHaveOwn $servesDns)))) -}}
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

{{- /*
The read replicas' `spec.replicas`, or empty to leave it to the autoscaler. Helm 4 cannot roll back to a revision that has the field
once the autoscaler has changed it. However, removing the field resets it to 1 unless server-side apply knows another owner. The
current count therefore stays if a reset would delete pods and their claims. An autoscaler never scales up from 0.
*/ -}}
{{- define "kvnode.readerCount" -}}
{{- $values := .Values.readReplicas -}}
{{- if not $values.autoscaling.enabled -}}
{{- $values.replicas -}}
{{- else -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvnode.readName" .) -}}
{{- $count := int .spec.replicas -}}
{{- $isServerSide := false -}}
{{- $wasScaled := false -}}
{{- range .metadata.managedFields -}}
{{- if and (eq .operation "Apply") (hasPrefix "helm" .manager) }}{{ $isServerSide = not (hasPrefix "v3." $.Capabilities.HelmVersion.Version) }}{{ end -}}
{{- if eq (.subresource | default "") "scale" }}{{ $wasScaled = true }}{{ end -}}
{{- end -}}
{{- $wasOmitted := dig "metadata" "annotations" "kvnode/replicas" "" . -}}
{{- $canOmit := or $wasOmitted (eq $count 1) (and $isServerSide $wasScaled) -}}
{{- if or (eq $count 0) (not $canOmit) }}{{ max $count (int $values.autoscaling.minReplicas) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Non-empty unless all pods are known to have a revision that does not mount the ConfigMap. */ -}}
{{- define "kvnode.mayMountSettings" -}}
{{- $voters := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvnode.fullname" .) -}}
{{- $readers := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvnode.readName" .) -}}
{{- /* scripts/grow-volumes.sh deletes a StatefulSet, but not its pods. */ -}}
{{- if or (not $voters) (and .Values.readReplicas.enabled (not $readers)) }}true{{ end -}}
{{- range compact (list $voters $readers) -}}
{{- $isObserved := eq (int .metadata.generation) (int .status.observedGeneration) -}}
{{- if not (and $isObserved (eq .status.currentRevision .status.updateRevision)) }}true{{ end -}}
{{- range .spec.template.spec.volumes -}}
{{- if eq (dig "configMap" "name" "" .) (include "kvnode.named" (list $ "settings")) }}true{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
