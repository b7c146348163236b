# Every option of the chart that goes with the others. chart.py has the rest.
replicas: 5
clusterId: "7472696e65000001"
image: {repository: registry.example/trine, tag: next, pullPolicy: Always}
imagePullSecrets: [{name: registry}]
memoryMb: 1024
resources: {limits: {memory: 2.5Gi, cpu: 4}}
storage: {size: 100Gi, className: fast}
settings: {cache-mb: 2000000, log: "info,trine=debug", no-auto-upgrade: true, write-through: ["a:", 'b"&']}
extraEnv: [{name: TRINE_MAIN_MEMORY, valueFrom: {secretKeyRef: {name: redis, key: url}}}]
extraVolumes: [{name: redis, secret: {secretName: redis}}]
extraVolumeMounts: [{name: redis, mountPath: /etc/redis}]
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
sqs: {enabled: true}
clusterDomain: cluster.example
listenHost: "[::]"
credentials: {secret: cluster, key: word}
openPorts: [http, sqs]
tls:
  enabled: true
  nodes: 5
  client: accept
  http: "off"
  certManager: {clients: [billing], hosts: [queues.example, 192.0.2.1]}
access: {secret: access, keys: true}
monitoring: {enabled: true, labels: {release: prometheus}, interval: 15s, disabledAlerts: [TrineDiskHangs]}
backup:
  enabled: true
  schedule: "@hourly"
  period: 1h
  keep: 48
  recipients: [age1first, age1second]
  deadlineSeconds: 3000
  storage: {size: 1Ti, className: slow}
  extraEnv: [{name: TRINE_DEADLINE_MS, value: "20000"}]
  resources: {limits: {memory: 1Gi}}
spread: required
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
zoneLabel: topology.kubernetes.io/zone
nodeSelector: {pool: data}
tolerations: [{key: data, operator: Exists}]
priorityClassName: data
podLabels: {team: platform}
podAnnotations: {example.com/owner: platform}
jobAnnotations: {example.com/sidecar: "false"}
terminationGracePeriodSeconds: 3600
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
fullnameOverride: the-longest-name-that-all-objects-can-have-45
