# For the `condition` of a chart that depends on this one. This chart does not read it.
enabled: true
# Objects are named after the release, or RELEASE-nameOverride, or fullnameOverride. Choose before you install: under
# another name, the pods get new volumes and form an empty cluster.
nameOverride: ""
fullnameOverride: ""
# Labels for all objects and pods. The label `app` is the chart's own.
commonLabels: {}

# The number of nodes: 1, or at least 3. Lowering it, to no less than 3, first moves the data off the pods that go.
replicas: 3
# The shards of a new cluster: auto, or a fixed number.
shards: auto

image:
  repository: steadfast
  # Empty for the chart's own version.
  tag: ""
  # Such as sha256:9f86..., which pins the image whatever its tag points to.
  digest: ""
  pullPolicy: IfNotPresent
  # The names of secrets.
  pullSecrets: []

token:
  # A secret with the cluster token under the key `token`. If empty, the chart makes one. Tools that render the chart
  # without a cluster, such as Argo CD, would make a new token each time, so name a secret there.
  existingSecret: ""

# TLS on all ports, with one certificate for all pods. Set either existingSecret or certManager.issuerRef.
tls:
  existingSecret: ""
  certManager:
    # Such as {name: internal-ca, kind: ClusterIssuer}. Every certificate of this CA can reach the peer port.
    issuerRef: {}
    # Names beside those of the services and the pods.
    dnsNames: []
  requireClientCerts: false
  # The keys of the secret. The chart's jobs present `combined`, a certificate with its key, if clients must.
  files: { cert: tls.crt, key: tls.key, ca: ca.crt, combined: tls-combined.pem }

# Spreads the pods evenly over zones, and tells each node its zone.
zones: false

persistence:
  size: 10Gi
  # Empty for the default class.
  storageClass: ""

# The memory limit is the node's memory_limit, of which about half holds data.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }

# What a full cluster evicts, such as s3-fifo, lru or noeviction. A job sets it after each install, upgrade and rollback.
# If empty, the cluster keeps its policy, which at first is noeviction.
evictionPolicy: ""

# Settings of a node by name, such as {log_format: json, hold_upgrade: true}. settings.txt lists the names.
# The services, probes and jobs follow a changed port, as in {redis: "0.0.0.0:6379"}.
settings: {}

service:
  type: ClusterIP
  annotations: {}

podAnnotations: {}
podLabels: {}
# Whether two nodes must be on different hosts, rather than should.
requireDistinctHosts: false
# For the nodes' pods, as in a pod's spec. The chart adds its term about hosts.
affinity: {}
# Such as [{topologyKey: rack}]. By default a constraint selects the nodes, with maxSkew 1 and DoNotSchedule.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
# The user and the group of all pods. `auto` leaves them to a platform that assigns them, as OpenShift does.
userId: 7301
# Fields that replace the chart's in the security contexts of all pods, and of all containers.
podSecurityContext: {}
securityContext: {}
# Fields that replace the chart's in the nodes' probes, such as {failureThreshold: 900}. {enabled: false} removes either
# of the first two. The readiness probe stays, because an upgrade waits for it before it stops the next node.
startupProbe: {}
livenessProbe: {}
readinessProbe: {}
# For how long a pod that has been deleted keeps running if a majority needs its node: an hour. Karpenter deletes a pod
# without asking its disruption budget once this no longer fits into the time that its machine has left.
terminationGracePeriodSeconds: 3600
# For the nodes' pods, as in a pod's spec, such as for an audit log.
extraVolumes: []
extraVolumeMounts: []

# The pods need no rights in Kubernetes. An account can give them rights elsewhere, such as in S3.
serviceAccount:
  create: false
  # If empty, a created account is named like the other objects.
  name: ""
  annotations: {}

# Lets only nodes reach the peer port, and only `clients` and the chart's own pods reach the other ports.
networkPolicy:
  enabled: false
  # As under `from` in a NetworkPolicy. If empty, all pods of the namespace. Prometheus is a client too.
  clients: []

# Lets a drain of hosts stop only one node at a time.
podDisruptionBudget:
  enabled: true
  # AlwaysAllow lets a drain also stop any pod that is not ready.
  unhealthyPodEvictionPolicy: ""

# The jobs that Helm runs around an upgrade: those that shrink, check that the pods may stop, set the eviction policy, and
# make Prometheus's login.
hooks:
  # If empty, a pod requests 10m of CPU and 32Mi of memory.
  resources: {}
  # Such as {sidecar.istio.io/inject: "false"}, since a job with a sidecar may never end.
  podAnnotations: {}

# The job that moves the data off pods before they go.
shrink:
  # Argo CD runs it before every sync, and it fails unless a node answers. Never lower `replicas` without it.
  enabled: true
  # Give helm a --timeout that is at least as long.
  timeoutSeconds: 3600

# A ServiceMonitor and a PrometheusRule with the alerts, for the Prometheus operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # A secret with a user's token under the key `token`. If empty, a job makes the user helm-metrics, who has no rights to
  # keys. Name a secret for a standby, and for tools such as Argo CD, which would make a new password each time.
  tokenSecret: ""
  # Such as [BackupTooOld] for a cluster without backups.
  disabledAlerts: []

backup:
  # Such as s3://backups/cache. If empty, there are no backups.
  to: ""
  schedule: "17 * * * *"
  keep: 30d
  # A secret whose keys become variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
  credentialsSecret: ""
  # An account with rights in the store, in place of credentials.
  serviceAccountName: ""
  # A public key of age, which begins with age1, to encrypt the backups.
  publicKey: ""
  # For the job's pod, such as for the CA of the store.
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  # If empty, the pod requests 100m of CPU and 128Mi of memory.
  resources: {}

# A pod that runs `steadfast stream`, to restore any point in time or to feed a standby.
stream:
  # s3://BUCKET/FOLDER, a directory on one of extraVolumeMounts, or the URLs of a standby. If empty, there is no stream.
  to: ""
  # The time between two marks.
  every: 3s
  # How far back the files can restore.
  keep: 30d
  # A secret with the standby's cluster token under the key `token`. If empty, the stream uses this cluster's.
  standbyTokenSecret: ""
  # A secret with the standby's CA under the key `ca.crt`. If empty, the stream trusts this cluster's.
  standbyCaSecret: ""
  # The rest is as under `backup`.
  credentialsSecret: ""
  serviceAccountName: ""
  publicKey: ""
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  resources: {}
