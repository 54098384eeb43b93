# single: one broker with a volume. replica-set: one broker with a copy on the volume of each of 3 or 5 members.
# ha: a holder and standbys on PostgreSQL. cluster: several active nodes.
mode: single
# The default is 1 for single, 2 for ha, and 3 for replica-set and cluster.
replicas: null

image:
  # Build it from the Dockerfile, and push it to your registry.
  repository: packhorse
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # A Secret with the key admin-password. A replica set also needs replication-secret, and a cluster without PostgreSQL
  # cluster-secret. The default generates one.
  existingSecret: ""
  # The key of that Secret which has a replica set's secret, and a second key whose secret the members accept as well.
  # docs/operations/kubernetes.md shows how they rotate the secret without an outage.
  replicationKey: replication-secret
  previousReplicationKey: ""
  # Accept passwords and tokens without TLS.
  allowPlaintext: false

tls:
  # A Secret with tls.crt and tls.key. The Service then has only the ports with TLS.
  existingSecret: ""
  # The nodes of a cluster use this certificate for their TLS. The Secret also needs ca.crt, and the certificate must name the pods.
  betweenNodes: false

# Either of the first two replaces the volumes. A replica set has no database.
postgres:
  # The name of a CloudNativePG Cluster in this namespace.
  cloudNativePG: ""
  # A Secret with the database's URL under urlKey.
  existingSecret: ""
  urlKey: uri
  # A Secret with ca.crt, if the system does not know the issuer of the server's certificate.
  caSecret: ""
  # The setting store.replication.
  replication: auto

persistence:
  size: 10Gi
  storageClass: ""

# Settings by name, such as "limits.max_queues: 50000". A change restarts the pods.
settings: {}
# The configuration file, for [[address]], [[bridge]] and [[group]] tables. A change is reloaded.
config: ""
# Names of further Secrets, each of which is mounted at /run/packhorse/secrets/NAME.
extraSecrets: []

serviceAccount:
  # An existing service account. The default is that of the namespace.
  name: ""
  # Mounts its token and the API server's ca.crt at /run/packhorse/service-account.
  mountToken: false
  # The token's audience. The default is the API server.
  audience: ""

# "[::]" for an IPv6 cluster.
listenAddress: 0.0.0.0
service:
  type: ClusterIP
  annotations: {}

serviceMonitor:
  enabled: false
  # A Secret whose key "token" has the bearer token of a user with the role monitor.
  tokenSecret: ""
  interval: 30s
  labels: {}

# With several pods, lets a node drain evict only one ready pod at a time.
disruptionBudget: true
# Must exceed broker.shutdown_timeout_ms, which is 25 s by default, plus the 5 s for which a member of a replica set delays its shutdown.
terminationGracePeriodSeconds: 45
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# The default prefers a separate machine for each pod.
affinity: {}
# The default prefers to spread several pods evenly over the zones. [] turns that off.
topologySpreadConstraints: null
