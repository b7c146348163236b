# docs/operate/kubernetes.md is the manual.

# Number of nodes, from `founders` to 32; 0 stops the cluster. The number of copies is `settings.replicas`.
replicas: 3
# The first pods, which found the cluster; 1 for a trial, which cannot grow. Fixed after the install.
founders: 3
# Up to 16 hexadecimal digits, in quotes. By default derived from namespace and release, and so the same in two Kubernetes clusters.
# Fixed after the install, except that a restore or a recovery prints a new id to set.
clusterId: ""

image:
  repository: trine
  # By default the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# MiB for caches and buffers (--memory-mb). A pod gets four times as much, unless `resources` names its memory.
memoryMb: 256
resources:
  requests:
    cpu: 250m

# The volume of each node. Fixed after the install.
storage:
  size: 10Gi
  # By default the cluster's default class.
  className: ""

# Flags of `trine serve` by their names, such as `cache-mb: 512`. A change restarts the pods, except one of `log`.
# `groups` and `replicas` are fixed after the install.
settings: {}
# More for the nodes' container, such as TRINE_MAIN_MEMORY from a Secret.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
sqs:
  enabled: false
clusterDomain: cluster.local
# "[::]" if pods have IPv6 addresses.
listenHost: 0.0.0.0

# The cluster's secret. By default the chart generates it, in the Secret NAME-credentials, and never changes or deletes it.
# A release that demands TLS on all ports gets none, and one with TRINE_CREDENTIALS in `extraEnv` keeps its own.
credentials:
  # A Secret of yours. Argo CD and `helm template` need one, because they cannot keep a generated secret.
  secret: ""
  # The key in that Secret.
  key: secret
# The ports that admit callers without credentials, out of [client, peer, http, sqs]. By default none.
# An upgrade from 0.5.0 asks you for a list, and so do Argo CD and `helm template`. For none, write [].
openPorts: null

tls:
  enabled: false
  # Number of node certificates, and so the most replicas. A change restarts the pods.
  nodes: 7
  # `demand`, or `accept` while some connections still come without TLS.
  peer: demand
  client: demand
  http: demand
  certManager:
    # Without cert-manager, you make the Secrets.
    enabled: true
    # An issuer that writes ca.crt, such as {kind: ClusterIssuer, name: company}. By default the chart makes a CA.
    issuerRef: {}
    # Identities that get a certificate, each in the Secret NAME-client-IDENTITY-tls.
    clients: []
    # More names or IP addresses under which HTTP clients reach the nodes.
    hosts: []

access:
  # A Secret with the key access.toml. Needs TLS.
  secret: ""
  # Whether that Secret also has access.keys, for SQS.
  keys: false

# A ServiceMonitor and a PrometheusRule for the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects both.
  labels: {}
  interval: 5s
  # Names of alerts to leave out.
  disabledAlerts: []

backup:
  enabled: false
  schedule: "0 */6 * * *"
  # Up to 99m, 99h or 99d. A backup is overdue after twice this time, so raise it for a schedule that is rarer than daily.
  period: 13h
  keep: 14
  # Public keys (age1...) for which each backup is encrypted.
  recipients: []
  # A backup that takes longer is ended, so that the next one can run.
  deadlineSeconds: 10800
  # A PersistentVolumeClaim of yours. By default the chart makes one from `storage`, which outlives the release.
  claim: ""
  storage:
    size: 20Gi
    className: ""
  extraEnv: []
  resources:
    requests:
      cpu: 100m
      memory: 256Mi

# While `file` is set, no node runs, and one Job for each of the `replicas` pods fills that pod's volume.
restore:
  # The PersistentVolumeClaim with the backup, and the backup's path in it.
  claim: ""
  file: ""
  # For an encrypted backup: a Secret with the private key under the key `identity`.
  identitySecret: ""
  # For tools that render without `lookup`: the present time, such as "2027-03-01T09:30:00Z". All renderings then have the same Jobs.
  time: ""
  # More flags for `trine restore`, if a Job that refuses asks for one.
  extraArgs: []

recover:
  # The claim of a node that still has data. While it is set, no node runs, and a Job runs `trine recover --accept-loss` on it.
  claim: ""
  # The claims of all other nodes that still have data. Each group comes from its newest copy. One pod mounts them all.
  from: []
  # The Job recovers only this cluster, and so only once. By default `clusterId`.
  clusterId: ""
  # More flags for `trine recover`.
  extraArgs: []

# `auto` gives each node a machine of its own, and divides the nodes evenly if there are fewer machines.
# `required` never puts two nodes on one machine. `preferred` does so whenever the scheduler sees fit.
spread: auto
# The label of a pod that has its zone. Set it with more than three pods, so that each group is spread over the zones.
# From Kubernetes 1.35, pods have topology.kubernetes.io/zone.
zoneLabel: ""
# These two replace the chart's spread over machines (with podAntiAffinity) and over zones.
# A constraint without a labelSelector gets that of the nodes.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
# For the pods of nodes, and for those of Jobs, which a sidecar may keep from completing.
podAnnotations: {}
jobAnnotations: {}
# The longest that a pod may take to hand over, or wait for another pod to come back.
terminationGracePeriodSeconds: 1800

# Set the three numbers to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# NAME, with which the name of each object begins. By default the release, with "-trine" unless it has that word.
fullnameOverride: ""
