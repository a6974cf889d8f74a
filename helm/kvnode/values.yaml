# Every value of the chart. `# --` comments become the table in README.md (`make docs`); a test fails while the
# two differ. What is not listed here is refused by values.schema.json, not ignored. An empty key (`tolerations:`) means
# the default; of `resources` and the security contexts it means none.

# ## Cluster

# -- Number of pods. Odd numbers are best: an even one tolerates no more failures than the odd one below it.
# Safe to raise and to lower at any time, in one step too: see `membership`. `null`: 3 at first, and at an upgrade as many as there
# are, so that `kubectl scale` holds.
replicas: null

# -- Whether the first pods found a cluster together when all their volumes are empty. The number they expect is
# `replicas`; each pod reads it from a ConfigMap at its first start, so that a later change restarts no
# pod and founds nothing again. `false`: never found one, only join.
bootstrap: true

# -- The agent's settings, by the names in docs/reference/settings.md, such as `log_level: debug` or
# `value_bytes_max: 1MiB`. A change restarts the pods, one by one. Those that the chart gives itself (names,
# addresses, ports, directories) are refused.
settings: {}

# -- More arguments for `kvnode agent`.
extraArgs: []

# -- Domain of the Kubernetes cluster.
clusterDomain: cluster.local

membership:
  # -- Whether pods that are scaled away are removed from the cluster by themselves: at SIGTERM a pod whose ordinal is at or above the
  # StatefulSet's `spec.replicas` asks to be removed and waits; the leader removes those that died before they could. Gives the pods
  # a token and a Role that may `get` this one StatefulSet. `false`: `kvnode operator raft remove-peer` by hand.
  automaticRemoval: true
  # -- Whether a Job removes members ahead of a `helm upgrade` that lowers `replicas`. Only of use without `automaticRemoval`, or
  # where pods are killed without their grace period.
  preUpgradeHook: false

# ## Read replicas

# Nodes that hold all data and never vote: more reads (`?stale` from their own data), not more safety.
readReplicas:
  # -- Whether to run any.
  enabled: false
  # -- How many, unless they are scaled by an autoscaler.
  replicas: 1
  # -- `perPod` or `ephemeral` storage; empty: as `persistence.mode`. Their data are copies.
  mode: ""
  # -- Size of each claim; empty: as the voters'.
  size: ""
  # -- StorageClass of each claim; empty: as the voters'.
  storageClass: ""
  # -- Resources; empty: as the voters'.
  resources: {}
  # -- Node selector; empty: as the voters'.
  nodeSelector: {}
  # -- Tolerations; empty: as the voters'.
  tolerations: []
  # -- Affinity; empty: as the voters'.
  affinity: {}
  # -- Topology spread constraints; empty: as the voters'.
  topologySpreadConstraints: []
  # -- PriorityClass; empty: as the voters'.
  priorityClassName: ""
  service:
    # -- Type of the read replicas' own Service. It takes the other values of `service` too, but for the IP families.
    type: ClusterIP
    # -- Labels of that Service.
    labels: {}
    # -- Annotations of that Service.
    annotations: {}
  autoscaling:
    # -- Whether a HorizontalPodAutoscaler says how many.
    enabled: false
    # -- At least.
    minReplicas: 1
    # -- At most.
    maxReplicas: 5
    # -- CPU to aim at, in percent of the request; 0: not by CPU.
    targetCPUUtilizationPercentage: 70
    # -- More metrics, as in autoscaling/v2.
    metrics: []
    # -- How fast, as in autoscaling/v2.
    behavior: {}

# ## TLS and secrets

tls:
  # -- Whether peers talk by mutual TLS only, and clients by HTTPS.
  enabled: false
  # -- Where the certificate comes from: `certManager`, `existingSecret`, or `generated` by a Job with a CA of the release's own.
  # One certificate is for all pods. A new one is taken without a restart.
  source: generated
  # -- Secret with `tls.crt`, `tls.key` and `ca.crt`, for the names in docs/operations/kubernetes.md.
  existingSecret: ""
  # -- Whether the HTTP port speaks HTTPS; `false`: TLS among the peers alone.
  http: true
  # -- Whether HTTP clients must show a certificate of the CA. Probes need none.
  verifyClients: false
  # -- More names for the certificate, such as the host of an Ingress that passes TLS through.
  extraNames: []
  certManager:
    issuerRef:
      # -- Name of the Issuer.
      name: ""
      # -- `Issuer` or `ClusterIssuer`.
      kind: Issuer
      # -- API group of the Issuer.
      group: cert-manager.io
    # -- For how long a certificate is good.
    duration: 2160h
    # -- How long before its end it is renewed.
    renewBefore: 720h
  generated:
    # -- For how many days a certificate is good. Renewed when a third of that is left; the CA is good for ten years.
    days: 90
    # -- When a CronJob looks whether it is time.
    renewSchedule: 23 3 * * *

# A secret that peers prove to each other before anything else. With `tls` it is a second lock, without it the only one.
peerSecret:
  # -- Whether a Job makes one at the first install. Kept at upgrades and at uninstall.
  generate: false
  # -- Whether a new install with `acl.enabled` gets a generated secret even without `generate`. An existing release is not
  # given one, because its old and new pods would reject each other (docs/operations/kubernetes.md).
  withAcl: true
  # -- Secret to use instead.
  existingSecret: ""
  # -- Key in the Secret. Its value may have several lines: the first is shown, all are accepted, so that it can be changed
  # without a stop.
  key: secret

# ## Access rules

acl:
  # -- Whether requests must show a token (docs/operations/acls.md). A Job makes the tokens once, into the Secret `…-acl`: `management`
  # may do everything, `metrics` is for Prometheus, `jobs` for `helm test`. They are kept at upgrades and at uninstall.
  enabled: false
  # -- What holds where no rule says anything: `deny`, `allow`, or `warn`, which allows and logs what `deny` would refuse.
  defaultPolicy: deny
  # -- Secret with a token for management, a UUID, to use instead.
  existingSecret: ""
  # -- Its key.
  existingSecretKey: management
  # -- Policies to make, as in Consul's API: `[{Name: shop, Rules: 'key_prefix "shop/" { policy = "write" }'}]`.
  policies: []
  # -- Roles to make: `[{Name: shop, Policies: [{Name: shop}]}]`.
  roles: []
  kubernetes:
    # -- Whether pods can log in with the token of their service account, by the auth method `kubernetes`. An account of its own gets
    # the right to ask the API server whose token it is (ClusterRole `system:auth-delegator`).
    enabled: false
    # -- For how long they are logged in, at most 24h.
    maxTokenTTL: 1h
    # -- Who gets what: `[{Selector: 'serviceaccount.namespace=="shop"', BindType: role, BindName: shop}]`.
    bindingRules: []

# ## Backup

backup:
  # -- Whether a CronJob saves snapshots, checked after they are written.
  enabled: false
  # -- When.
  schedule: 17 2 * * *
  # -- Time zone of the schedule; empty: the controller's.
  timeZone: ""
  # -- How many snapshots are kept; 0: all.
  keep: 14
  # -- For how many days they are kept; 0: for any time. The new one always stays.
  keepDays: 0
  # -- Whether each snapshot is also restored, into a throw-away cluster inside the Job, and compared.
  verify: false
  s3:
    # -- Folder in S3-compatible storage to save to instead of a claim, such as `s3://bucket/kvnode/`; empty: the claim.
    url: ""
    # -- Address of the storage, such as `https://minio.example`; empty: Amazon's.
    endpoint: ""
    # -- Its region.
    region: us-east-1
    # -- PEM certificate of the private CA that signed the endpoint's certificate; empty: the public CAs.
    caCert: ""
    # -- Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    existingSecret: ""
    # -- Service account of the pods, where its role may use the bucket (IRSA) and there is no such Secret.
    serviceAccountName: ""
  # -- Claim to write to; empty: the chart makes one and keeps it at uninstall.
  existingClaim: ""
  # -- Size of the claim that the chart makes.
  size: 5Gi
  # -- StorageClass of the claim that the chart makes; empty: the cluster's default; `-`: none.
  storageClass: ""
  # -- Access modes of the claim that the chart makes.
  accessModes: [ReadWriteOnce]
  # -- How long one run may take, s.
  activeDeadlineSeconds: 3600
  # -- Resources of backup and restore. Others, such as a limit of CPU, are as in `jobs.resources`.
  resources:
    requests:
      cpu: 50m
      memory: 128Mi
    limits:
      memory: 512Mi
  upload:
    # -- Image of a container that sends what is in /backup elsewhere once a snapshot was saved (rclone, aws-cli, …); empty: none.
    image: ""
    # -- Its command.
    command: []
    # -- Its arguments, such as `[copy, /backup, s3:bucket/kvnode]`.
    args: []
    # -- Its environment.
    env: []
    # -- Its environment from Secrets and ConfigMaps.
    envFrom: []

restore:
  # -- Whether a Job restores a snapshot after the first install. Refused where there are keys already.
  enabled: false
  # -- Claim that holds it.
  existingClaim: ""
  # -- Instead of a claim: a file, or a folder's newest one, in S3-compatible storage, `s3://…`. The rest is as in `backup.s3`.
  s3Url: ""
  # -- File in the claim, or a folder: its newest `.snap`.
  file: "."
  # -- How long it may take, s.
  activeDeadlineSeconds: 1800

# ## Jobs

# The pods that run once: backup, restore, Secrets, scaling down, `helm test`. What is empty here is as the nodes'.
jobs:
  # -- Labels of the Jobs and CronJobs.
  labels: {}
  # -- Annotations of the Jobs and CronJobs.
  annotations: {}
  # -- Labels of their pods. A mesh's sidecar would keep a Job from ending, unless the mesh runs it as a native sidecar.
  podLabels:
    sidecar.istio.io/inject: "false"
  # -- Annotations of their pods.
  podAnnotations:
    linkerd.io/inject: disabled
  # -- Resources of their containers. A quota on limits.cpu needs one here.
  resources:
    requests:
      cpu: 50m
      memory: 128Mi
    limits:
      memory: 512Mi
  # -- PriorityClass of their pods.
  priorityClassName: ""
  # -- Security context of their pods.
  podSecurityContext: {}
  # -- Security context of their containers.
  securityContext: {}
  # -- Node selector.
  nodeSelector: {}
  # -- Tolerations.
  tolerations: []

# ## Parent charts

# -- For a parent chart that names it: `condition: kvnode.enabled`. Of no other use.
enabled: true

global:
  # -- Registry of the image, in place of the one in `image.repository`.
  imageRegistry: ""
  # -- More names of pull Secrets: `[registry]` or `[{name: registry}]`.
  imagePullSecrets: []
  # -- StorageClass of all claims that name none. Those of a release that is there already stay.
  storageClass: ""

# ## Names

# -- Replaces the chart's name in the names of objects.
nameOverride: ""

# -- Replaces the whole name of objects; at most 52 characters.
fullnameOverride: ""

# -- Labels for every object. Not for the pods' selector, nor for the claims: those cannot be changed later.
commonLabels: {}

# -- Annotations for every object.
commonAnnotations: {}

# -- Annotations for the StatefulSets, such as those of a reloader.
statefulSetAnnotations: {}

# ## Image

image:
  # -- Image name with its registry. There is no public one yet: build it from the Dockerfile and push it to yours.
  repository: kvnode
  # -- Tag; empty: the chart's appVersion.
  tag: ""
  # -- Digest `sha256:…`; wins over the tag.
  digest: ""
  # -- When to pull.
  pullPolicy: IfNotPresent
  # -- Names of pull Secrets: `[registry]` or `[{name: registry}]`.
  pullSecrets: []

# ## Storage

persistence:
  # -- `perPod`: a claim for each pod (volumeClaimTemplates). `shared`: one ReadWriteMany claim in which each pod has the
  # folder of its name (subPathExpr). `ephemeral`: emptyDir, the data are gone with the pod.
  mode: perPod
  # -- Where the volume is mounted.
  mountPath: /data
  perPod:
    # -- StorageClass; empty: the cluster's default; `-`: none, for volumes made by hand.
    storageClass: ""
    # -- Size of each claim. Kubernetes does not let a StatefulSet change it: docs/operations/kubernetes.md says how it grows.
    size: 1Gi
    # -- Access modes of each claim. ReadWriteOncePod keeps a second pod of the same name out.
    accessModes: [ReadWriteOnce]
    # -- Annotations of the claims.
    annotations: {}
    # -- Labels of the claims.
    labels: {}
    # -- Selector for volumes made by hand.
    selector: {}
    retention:
      # -- What becomes of the claims when the StatefulSet is deleted: `Retain` or `Delete`.
      whenDeleted: Retain
      # -- What becomes of a claim when its pod is scaled away. `Retain`: the pod finds its old volume when it is back,
      # is told that it was removed, sets the old data aside and joins as new.
      whenScaled: Retain
  shared:
    # -- Claim to use, in the release's namespace; empty: the chart makes one and keeps it at uninstall.
    existingClaim: ""
    # -- StorageClass of the claim that the chart makes; empty: the cluster's default; `-`: none.
    storageClass: ""
    # -- Size of the claim that the chart makes: for all pods together.
    size: 3Gi
    # -- Folder of a pod in the claim. Its parent must be writable for the pod's user: the kubelet makes the folder as root
    # with the parent's mode, and `fsGroup` does nothing on most NFS.
    subPathExpr: $(POD_NAME)
  ephemeral:
    # -- `Memory` for a RAM disk, which counts as the pod's memory.
    medium: ""
    # -- Largest size, such as `1Gi`; empty: unlimited.
    sizeLimit: ""

# ## Network

ports:
  # -- Port of the HTTP API in the pods.
  http: 8500
  # -- Port for the other pods.
  raft: 8300

# -- Address to listen on in the pods; `::`: IPv6 and IPv4. The default is both as well once `service.ipFamilyPolicy` or
# `service.ipFamilies` ask for IPv6.
listenAddress: 0.0.0.0

# The Service for clients: ready pods only, any pod takes any request.
service:
  # -- Type of the client Service.
  type: ClusterIP
  # -- Port of the client Service.
  port: 8500
  # -- Node port, where the type has one; 0: chosen by the cluster.
  nodePort: 0
  # -- Labels of the client Service.
  labels: {}
  # -- Annotations of the client Service.
  annotations: {}
  # -- Fixed address in the cluster, or `None`; empty: chosen by the cluster.
  clusterIP: ""
  # -- `ClientIP`: a client stays with one pod; empty: each connection may go to another.
  sessionAffinity: ""
  # -- Protocol for meshes and gateways; empty: `https` with TLS, but for a LoadBalancer, which may probe by it.
  appProtocol: ""
  # -- More ports, for `extraContainers`: `[{name: metrics, port: 9100, targetPort: 9100}]`.
  extraPorts: []
  # -- `Cluster` or `Local`, where the type has it; empty: the cluster's default.
  externalTrafficPolicy: ""
  # -- Who may reach a LoadBalancer, as CIDRs.
  loadBalancerSourceRanges: []
  # -- Class of a LoadBalancer.
  loadBalancerClass: ""
  # -- Address of a LoadBalancer, where the provider lets you choose.
  loadBalancerIP: ""
  # -- `SingleStack`, `PreferDualStack`, `RequireDualStack`; empty: the cluster's default. For all Services.
  ipFamilyPolicy: ""
  # -- IP families in order, for all Services.
  ipFamilies: []

leaderService:
  # -- Whether to make a Service that leads to the leader alone, which saves a hop for writes. The pods label themselves: a Role may
  # `patch` the namespace's pods.
  enabled: false
  # -- Type of that Service. It takes the other values of `service` too, but for the IP families.
  type: ClusterIP
  # -- Labels of that Service.
  labels: {}
  # -- Annotations of that Service.
  annotations: {}

dnsService:
  # -- Whether to make a Service that answers DNS questions for registered services, on port 53 over UDP and TCP. DNS servers of the
  # cluster can forward the domain `consul` to it.
  enabled: false
  # -- A fixed address, to be named in their configuration. Empty: the cluster chooses one.
  clusterIP: ""
  # -- Labels of that Service.
  labels: {}
  # -- Annotations of that Service.
  annotations: {}

syncServices:
  # -- Whether to copy the namespace's Services with the annotation `consul.hashicorp.com/service-sync: "true"` into the registry, so that
  # programs outside the cluster find them. A Role may `list` Services and EndpointSlices.
  enabled: false

headlessService:
  # -- Labels of the headless Service.
  labels: {}
  # -- Annotations of the headless Service, by which the pods find each other.
  annotations: {}

networkPolicy:
  # -- Whether to make a NetworkPolicy: the peer port only for the pods themselves, DNS over UDP and TCP.
  enabled: true
  # -- Who may use the HTTP port, as NetworkPolicy peers; empty: everybody. Without access rules (acl.enabled), name
  # your clients here. Pods of the same release always may.
  allowHttpFrom: []
  # -- Ports of DNS servers. OpenShift's listen on 5353.
  dnsPorts: [53]
  # -- Ports of the API server, for `membership.automaticRemoval`, `leaderService`, `syncServices` and `acl.kubernetes`.
  apiServerPorts: [443, 6443]
  # -- More ingress rules.
  extraIngress: []
  # -- More egress rules.
  extraEgress: []

ingress:
  # -- Whether to make an Ingress.
  enabled: false
  # -- Class of the Ingress.
  className: ""
  # -- Annotations of the Ingress.
  annotations: {}
  # -- Hosts: `[kv.example]`, or `[{host: kv.example, paths: [{path: /, pathType: Prefix}]}]`.
  hosts: []
  # -- TLS of the Ingress: `[{secretName: kv-tls, hosts: [kv.example]}]`.
  tls: []

httpRoute:
  # -- Whether to make a Gateway API HTTPRoute.
  enabled: false
  # -- Gateways: `[{name: gateway, namespace: infra}]`.
  parentRefs: []
  # -- Host names.
  hostnames: []
  # -- Annotations of the HTTPRoute.
  annotations: {}
  # -- Filters of its one rule.
  filters: []

openshift:
  # -- Whether this is OpenShift: user and group come from the namespace's range, and DNS listens on 5353.
  enabled: false
  route:
    # -- Whether to make a Route. With TLS in the pods it passes it through, else the router ends it.
    enabled: false
    # -- Its host; empty: made by OpenShift.
    host: ""
    # -- Its annotations.
    annotations: {}

# ## Availability

podDisruptionBudget:
  # -- Whether to make a PodDisruptionBudget.
  enabled: true
  # -- Pods that a drain may take at a time: a number from 1, or a percentage from 1%. Never 0: it would block every drain.
  # More than 1 may cost the quorum.
  maxUnavailable: 1
  # -- `IfHealthyBudget`: a pod that is not ready can be drained only while enough others are. `AlwaysAllow`: always, which may
  # take a voter that the quorum still needs. Empty: the cluster's default.
  unhealthyPodEvictionPolicy: IfHealthyBudget

spread:
  # -- Pods on different hosts: `soft` if possible, `hard` or not at all, `off` for no rule.
  hosts: soft
  # -- Pods over zones: `soft` evenly if possible, `hard` or not at all, `off` for no rule.
  zones: soft

updateStrategy:
  # -- `RollingUpdate`: one pod after another, the highest first, each ready before the next. `OnDelete`: when you delete them.
  type: RollingUpdate
  # -- Only pods from this ordinal on are updated.
  partition: 0

# -- How long a pod must have been ready before a rollout goes on to the next, s. Keeps a rollout from being
# faster than followers catch up.
minReadySeconds: 5

# -- Old revisions to keep.
revisionHistoryLimit: 10

# -- How long a pod may take to stop, s. The agent needs at most `shutdown_s` (20) of it after `preStopSeconds`, and up to 30 more: `majority_wait_s`
# while another pod is down (shorter where there is no room for it), or `removal_timeout_s` when it is scaled away.
terminationGracePeriodSeconds: 60

# -- Wait before SIGTERM, s, until the Service's endpoints no longer name the pod; 0: none.
preStopSeconds: 3

# -- PriorityClass of the pods.
priorityClassName: ""

# ## Probes

probes:
  # What is asked is fixed: /health/startup, /health/live and /health/ready.
  startup:
    # -- Between two asks, s.
    periodSeconds: 2
    # -- For one answer, s.
    timeoutSeconds: 3
    # -- Asks until the pod is started again: replay of a long log may take ten minutes.
    failureThreshold: 300
  liveness:
    # -- Between two asks, s.
    periodSeconds: 10
    # -- For one answer, s.
    timeoutSeconds: 5
    # -- Failures until the pod is started again. It only asks whether the loop turns: nothing about quorum or disk.
    failureThreshold: 6
  readiness:
    # -- Between two asks, s.
    periodSeconds: 5
    # -- For one answer, s.
    timeoutSeconds: 3
    # -- Failures until the client Service leaves the pod out.
    failureThreshold: 2

# ## Pods

# -- Resources of the node. No limit on CPU: throttling delays heartbeats, and the cluster elects for nothing.
resources:
  requests:
    cpu: 100m
    memory: 256Mi
  limits:
    memory: 1Gi

# -- Security context of the pods: what the "restricted" standard asks for.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# -- Security context of the containers.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

serviceAccount:
  # -- Whether to make a ServiceAccount. Its token is not mounted; pods that ask the API server get one of their own that expires.
  create: true
  # -- Its name; empty: the release's.
  name: ""
  # -- Its annotations.
  annotations: {}

# -- Annotations of the pods.
podAnnotations: {}

# -- Labels of the pods.
podLabels: {}

# -- Node selector.
nodeSelector: {}

# -- Tolerations.
tolerations: []

# -- Affinity, besides what `spread` makes. A required `podAntiAffinity` of your own replaces that of `spread.hosts: hard`.
affinity: {}

# -- Topology spread constraints, besides those of `spread`; one for the same `topologyKey` replaces it. Without a
# `labelSelector`: this StatefulSet's pods.
topologySpreadConstraints: []

# -- Scheduler of the pods.
schedulerName: ""

# -- RuntimeClass of the pods.
runtimeClassName: ""

# -- DNS policy of the pods.
dnsPolicy: ""

# -- DNS options of the pods.
dnsConfig: {}

# -- Host aliases of the pods.
hostAliases: []

# ## More of everything (templates are evaluated in these)

# An entry with the name (or `mountPath`) of one of the chart's own replaces it.

# -- Environment: `[{name: KVNODE_LOG_LEVEL, value: debug}]`. Wins over `settings`.
extraEnv: []

# -- Environment from ConfigMaps and Secrets.
extraEnvFrom: []

# -- Volumes.
extraVolumes: []

# -- Mounts in the node's container.
extraVolumeMounts: []

# -- More claim templates for the voters. Like all of them they cannot be changed later.
extraVolumeClaimTemplates: []

# -- Containers that run before the node.
initContainers: []

# -- Containers beside the node.
extraContainers: []

# -- Whole objects, as maps or as text.
extraObjects: []

# ## Monitoring (these need the Prometheus Operator; but for the dashboard)

metrics:
  serviceMonitor:
    # -- Whether to make a ServiceMonitor.
    enabled: false
    # -- Between two scrapes; empty: Prometheus' default.
    interval: ""
    # -- For one scrape; empty: Prometheus' default.
    scrapeTimeout: ""
    # -- Labels by which your Prometheus selects it.
    labels: {}
    # -- Annotations of the ServiceMonitor.
    annotations: {}
    # -- Namespace to make it in; empty: the release's. The Secrets of `tls` and `acl` must be there as well.
    namespace: ""
    # -- Whether labels of the samples win over those of the target.
    honorLabels: false
    # -- Relabelings of targets.
    relabelings: []
    # -- Relabelings of samples.
    metricRelabelings: []
  podMonitor:
    # -- Whether to make a PodMonitor; not together with the ServiceMonitor.
    enabled: false
    # -- Between two scrapes; empty: Prometheus' default.
    interval: ""
    # -- For one scrape; empty: Prometheus' default.
    scrapeTimeout: ""
    # -- Labels by which your Prometheus selects it.
    labels: {}
    # -- Annotations of the PodMonitor.
    annotations: {}
    # -- Namespace to make it in; empty: the release's. The Secrets of `tls` and `acl` must be there as well.
    namespace: ""
    # -- Whether labels of the samples win over those of the target.
    honorLabels: false
    # -- Relabelings of targets.
    relabelings: []
    # -- Relabelings of samples.
    metricRelabelings: []
  prometheusRule:
    # -- Whether to make a PrometheusRule with alerts.
    enabled: false
    # -- Labels by which your Prometheus selects it.
    labels: {}
    # -- Labels of every alert.
    alertLabels: {}
    # -- Alerts to leave out, by name.
    disabled: []
    # -- Alert when a volume has fewer bytes free.
    volumeFreeBytes: 134217728
    # -- Alert when 99 of 100 requests take up to more than this, s.
    latencySeconds: 1
    # -- Alert when the last successful backup is older than this many seconds.
    backupMaxAgeSeconds: 93600
    # -- More rules.
    extraRules: []
  dashboard:
    # -- Whether to make a ConfigMap with a Grafana dashboard.
    enabled: false
    # -- Labels by which Grafana's sidecar finds it.
    labels:
      grafana_dashboard: "1"
    # -- Annotations, such as the sidecar's folder.
    annotations: {}

# ## Test

tests:
  # -- Whether `helm test` has a pod to run: write, read from every pod, hand leadership over, read again.
  enabled: true
