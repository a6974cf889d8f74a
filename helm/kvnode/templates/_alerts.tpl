{{/* The enabled alerts, with `alertLabels` and a link to the runbook added to each. */}}
{{- define "kvnode.alerts" -}}
{{- $rule := .Values.metrics.prometheusRule -}}
{{- $chosen := list -}}
{{- range include "kvnode.allAlerts" . | fromYamlArray -}}
{{- if not (has .alert $rule.disabled) -}}
{{- $_ := set .annotations "runbook_url" (printf "%s#%s" $rule.runbookUrl (lower .alert)) -}}
{{- $chosen = append $chosen (set . "labels" (merge .labels $rule.alertLabels)) -}}
{{- end -}}
{{- end -}}
{{- toYaml $chosen -}}
{{- end -}}

{{- define "kvnode.allAlerts" -}}
{{- $matchers := printf "namespace=%q,pod=~\"%s-[0-9]+\"" .Release.Namespace (include "kvnode.fullname" .) -}}
{{- $pods := printf "{%s}" $matchers -}}
{{- $rule := .Values.metrics.prometheusRule -}}
- alert: KvnodeNoLeader
  expr: >-
    sum by (namespace) (kvnode_raft_is_leader{{ $pods }}) == 0
    or absent(kvnode_raft_is_leader{{ $pods }}) == 1
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} has no leader
    description: >-
      Writes fail, and only pods that are still ready serve stale reads. Check that a majority of the pods is running
      and that they can reach each other on port {{ .Values.ports.raft }}. `GET /health/ready` on each pod reports the
      failing check.
- alert: KvnodeNodeWithoutLeader
  expr: kvnode_raft_leader_lost_seconds{{ $pods }} > 30
  for: 1m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} has no known leader"`}}
    description: >-
      The node has had no contact with a leader for {{`{{ $value | humanizeDuration }}`}}. The other nodes may still
      have one.
- alert: KvnodeMemberUnreachable
  expr: >-
    (kvnode_raft_members{{ $pods }} - 1 - kvnode_raft_peers_connected{{ $pods }})
    * kvnode_raft_is_leader{{ $pods }} > 0
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"the leader {{ $labels.pod }} cannot reach {{ $value }} members"`}}
    description: >-
      A pod is down, or was scaled down without being removed from the cluster. In the second case, find it with `kvnode
      operator raft list-peers` and remove it with `kvnode operator raft remove-peer --name NAME`.
- alert: KvnodeNoFailureTolerated
  expr: >-
    (kvnode_raft_voters_connected{{ $pods }} <= floor(kvnode_raft_voters{{ $pods }} / 2) + 1)
    and kvnode_raft_is_leader{{ $pods }} == 1 and kvnode_raft_voters{{ $pods }} > 2
  for: 5m
  labels:
    severity: critical
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} will lose quorum if one more pod fails
    description: >-
      The leader reaches just enough voters for a quorum. Do not drain or restart healthy pods.
- alert: KvnodeMajorityOnOneHost
  expr: >-
    max by (namespace) (count by (namespace, node) (kube_pod_info{ {{- $matchers -}} , node!=""}))
    >= ceil(count by (namespace) (kube_pod_info{{ $pods }}) / 2)
    and count by (namespace) (kube_pod_info{{ $pods }}) > 2
  for: 30m
  labels:
    severity: warning
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} will lose quorum if one host fails
    description: >-
      {{`{{ $value }}`}} pods run on the same host, so writes stop if it fails. This can happen after drains, and
      Kubernetes does not rebalance pods. Once other hosts are available and all pods are ready, delete these pods one
      at a time. This alert requires kube-state-metrics.
- alert: KvnodeEvenVoters
  expr: >-
    kvnode_raft_voters{{ $pods }} and kvnode_raft_voters{{ $pods }} % 2 == 0
    and kvnode_raft_is_leader{{ $pods }} == 1
  for: 1h
  labels:
    severity: info
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} has an even number of voters ({{`{{ $value }}`}})
    description: >-
      The cluster tolerates no more failures than with one voter fewer, and every write waits for one more voter.
- alert: KvnodeLeaderChanges
  expr: max by (namespace) (increase(kvnode_raft_leader_changes_total{{ $pods }}[15m])) >= 5
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} has frequent leader elections
    description: >-
      Check for CPU throttling, a slow disk or packet loss.
- alert: KvnodeCommitsStalled
  expr: kvnode_raft_commit_stalled_seconds{{ $pods }} > 0
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} has a leader, but commits no writes
    description: >-
      The followers respond to {{`{{ $labels.pod }}`}}, but no quorum stores its log entries. Check their disks, and
      whether the network drops large packets.
- alert: KvnodeFollowerBehind
  expr: kvnode_raft_follower_lag{{ $pods }} > 10000
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.member }} is {{ $value }} entries behind"`}}
    description: >-
      A follower that falls behind the retained log needs a snapshot. Check whether its disk is slower than the others.
- alert: KvnodeFollowerStuck
  expr: kvnode_raft_follower_stuck_seconds{{ $pods }} > 0
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: {{`"{{ $labels.member }} is not catching up with the leader"`}}
    description: >-
      The follower is connected but has not reduced its lag for {{`{{ $value | humanizeDuration }}`}}. It serves only
      stale reads and does not help to commit writes. Look for `protocol_violated`, `message_unsendable` or
      `snapshot_send_failed` in its log and the leader's.
- alert: KvnodeVolumeFull
  expr: >-
    kvnode_volume_free_bytes{{ $pods }} < {{ $rule.volumeFreeBytes | int64 }}
    or kvnode_volume_low{{ $pods }} == 1 or kvnode_log_spare_missing{{ $pods }} == 1
  for: 5m
  labels:
    severity: critical
  annotations:
    summary: {{`"the volume of {{ $labels.pod }} is nearly full"`}}
    description: >-
      Writes are rejected if the other voters lack space too. Delete keys or expand the volume.
- alert: KvnodeVolumeFillsUp
  expr: predict_linear(kvnode_volume_free_bytes{{ $pods }}[6h], 3 * 86400) < 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: {{`"the volume of {{ $labels.pod }} will be full in three days"`}}
    description: >-
      This prediction is based on the last six hours.
{{- $backup := print "kvnode_backup_last_success_timestamp_seconds" $pods }}
{{- $age := $rule.backupMaxAgeSeconds | int64 }}
- alert: KvnodeBackupMissing
  {{- /*
  max_over_time retains a timestamp that only one node knew before it restarted. The last line gives a new cluster time
  for its first backup.
  */}}
  expr: >-
    time() - max by (namespace) (max_over_time({{ $backup }}[{{ $age }}s])) > {{ $age }}
    and (max by (namespace) ({{ $backup }}) > 0 or max by (namespace) ({{ $backup }} offset {{ $age }}s))
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: kvnode in {{`{{ $labels.namespace }}`}} has no recent backup
    description: >-
      No snapshot was saved in the last {{ $age }} seconds. Read the log of the backup Job, or set `backup.enabled`.
{{- if .Values.backup.enabled }}
{{- $cronJob := printf "{namespace=%q,cronjob=%q}" .Release.Namespace (include "kvnode.backupName" .) }}
- alert: KvnodeBackupJobFailed
  expr: >-
    (kube_cronjob_status_last_schedule_time{{ $cronJob }} and kube_cronjob_status_active{{ $cronJob }} == 0)
    unless kube_cronjob_status_last_successful_time{{ $cronJob }}
    >= kube_cronjob_status_last_schedule_time{{ $cronJob }}
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: the last backup Job of kvnode in {{`{{ $labels.namespace }}`}} failed
    description: >-
      The save, the deletion of old snapshots or the `backup.upload` container failed. This alert requires
      kube-state-metrics.
{{- end }}
- alert: KvnodeSlow
  expr: >-
    histogram_quantile(0.99, sum by (namespace, pod, kind, le)
    (rate(kvnode_http_client_duration_seconds_bucket{{ $pods }}[5m]))) > {{ $rule.latencySeconds }}
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} has high {{ $labels.kind }} latency"`}}
    description: >-
      The 99th percentile is {{`{{ $value | humanizeDuration }}`}}, without blocking queries and streams.
- alert: KvnodeSlowDisk
  expr: >-
    histogram_quantile(0.99, sum by (namespace, pod, le)
    (rate(kvnode_log_sync_duration_seconds_bucket{{ $pods }}[5m]))) > 0.5
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} has high fsync latency"`}}
    description: >-
      The 99th percentile is {{`{{ $value | humanizeDuration }}`}}. Check the volume's IOPS limit and its other users.
- alert: KvnodeSlowCommits
  expr: >-
    histogram_quantile(0.99, sum by (namespace, pod, le)
    (rate(kvnode_raft_commit_duration_seconds_bucket{{ $pods }}[5m]))) > 0.5
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"the leader {{ $labels.pod }} has high commit latency"`}}
    description: >-
      The 99th percentile is {{`{{ $value | humanizeDuration }}`}}. Check the voters' disks and the network between
      them.
- alert: KvnodeChecksLate
  expr: >-
    histogram_quantile(0.99, sum by (namespace, pod, le)
    (rate(kvnode_check_lateness_seconds_bucket{{ $pods }}[5m]))) > 10
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} starts its health checks late"`}}
    description: >-
      The 99th percentile of the delay is {{`{{ $value | humanizeDuration }}`}}, so failures are detected late. Lengthen
      the checks' intervals, shorten their timeouts, or register them on more nodes.
- alert: KvnodeWritesFailing
  expr: rate(kvnode_raft_writes_failed_total{{ $pods }}[5m]) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: {{`"writes keep failing on {{ $labels.pod }}"`}}
    description: >-
      Writes time out, lose their leader or find none. Some of them may have taken effect.
- alert: KvnodeErrors
  expr: >-
    sum by (namespace, pod) (rate(kvnode_http_client_errors_total{{ $pods }}[5m]))
    / sum by (namespace, pod) (rate(kvnode_http_client_requests_total{{ $pods }}[5m])) > 0.05
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} fails {{ $value | humanizePercentage }} of its requests with a 5xx status"`}}
    description: >-
      The usual causes are a missing leader and overload.
- alert: KvnodeOverloaded
  expr: rate(kvnode_http_rejected_total{{ $pods }}[5m]) > 0
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} is rejecting requests"`}}
    description: >-
      The node reached its limit on connections or concurrent requests.
- alert: KvnodeHistoryConflict
  expr: kvnode_raft_history_conflict{{ $pods }} == 1
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: {{`"{{ $labels.pod }} has found a second cluster, or a member with different data"`}}
    description: >-
      Each side may hold writes that the other lacks, so delete no volume yet. `kvnode status` names the side that
      serves. Save the other side's keys with `kvnode kv export --stale`, and then replace its volumes.
- alert: KvnodeDataCorrupt
  expr: max_over_time(kvnode_scrub_corrupt{{ $pods }}[15m]) == 1
  labels:
    severity: critical
  annotations:
    summary: {{`"{{ $labels.pod }} found a corrupt file"`}}
    description: >-
      Check its disk. If `kvnode status` still reports the corruption, run `kvnode leave` in the pod, which then
      restarts and copies the data from the leader.
- alert: KvnodeClockSkew
  expr: abs(kvnode_clock_skew_seconds{{ $pods }}) > 5
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: {{`"the clock of {{ $labels.pod }} is off by {{ $value | humanizeDuration }}"`}}
    description: Check NTP on its host. The node may reject valid certificates and logins.
- alert: KvnodeIdentityConflict
  expr: increase(kvnode_peers_identity_conflicts_total{{ $pods }}[15m]) > 0
  labels:
    severity: critical
  annotations:
    summary: {{`"{{ $labels.pod }} detected two processes with the same node identity"`}}
    description: >-
      A volume was copied, or a pod was force-deleted while its host was partitioned. Stop one of the two processes.
- alert: KvnodeCertificateExpires
  expr: >-
    kvnode_tls_certificate_expiry_seconds{{ $pods }} < 7 * 86400
    or kvnode_tls_ca_expiry_seconds{{ $pods }} < 7 * 86400
  for: 1h
  labels:
    severity: critical
  annotations:
    summary: {{`"the certificate of {{ $labels.pod }}, or its CA, expires in {{ $value | humanizeDuration }}"`}}
    description: >-
      Renewal is overdue. Nodes load a new certificate without a restart.
- alert: KvnodeCertificateRefused
  expr: kvnode_condition{code="reload_refused",{{ $matchers }}} == 1
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} has rejected its changed certificate, peer secret or configuration"`}}
    description: >-
      The node continues to use the old one, but might not start again. `kvnode status` gives the file and the reason.
- alert: KvnodeAclsBypassable
  expr: kvnode_acl_peer_port_unprotected{{ $pods }} > 0 or kvnode_acl_weaker_members{{ $pods }} > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: {{`"the ACLs of {{ $labels.pod }} can be bypassed"`}}
    description: >-
      The peer port requires neither a secret nor TLS, or a member has weaker ACL settings. Run kvnode status,
      which names the cause.
- alert: KvnodePeerRefused
  expr: >-
    increase(kvnode_peers_secret_refused_total{{ $pods }}[15m]) > 0
    or increase(kvnode_peers_tls_refused_total{{ $pods }}[15m]) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: {{`"{{ $labels.pod }} is rejecting connections on its peer port"`}}
    description: >-
      A node has the wrong secret or certificate, or an unknown client is connecting. The log events peer_secret_refused
      and peer_tls_refused identify it.
{{- end -}}
