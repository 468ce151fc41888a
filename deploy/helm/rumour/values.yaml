# How many pods. You can lower it by any number, if the data fits into the remaining pods.
nodes: 3

# `one-redis` makes the pods behave like one Redis with Sentinel, on port 26379; it needs three pods to survive the
# loss of one. Empty: a cache in which each pod answers by itself, so locks and queues are not safe.
preset: ""

image:
  # Built from deploy/docker/Dockerfile, and pushed to a registry of yours.
  repository: rumour
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# A Secret of yours with cluster.key and users.acl. All its files are in /etc/rumour/secrets, for `settings` to name.
secretName: rumour

# TLS for Redis clients. Peers always use it.
tls:
  enabled: true
  # A Secret of yours with tls.crt and tls.key. For a release named rumour the certificate needs the names
  # rumour.NAMESPACE.svc and, for cluster-aware and Sentinel clients, *.rumour-peers.NAMESPACE.svc.
  secretName: rumour-tls
  # Whether clients must present a certificate signed by the authority in that Secret's ca.crt.
  clientCertificates: false

# Health and metrics on port 7490 of each pod. Off by default, because anyone who can reach the pod can read them without a token.
metrics:
  enabled: false

# Memory for entries: a size, or a share of the memory limit below. If empty, it is 60 %, or less in a small pod.
maxMemory: ""

# Equal request and limit: a pod that takes more than it asked for is the first to be evicted.
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 1Gi

# A volume for each pod, with its snapshots. Without snapshots the data is gone when all pods are down at once.
snapshots:
  enabled: false
  # Allow room for seven snapshots, each with the keys in memory and on the disk tier: six are kept while the next is written.
  # Empty: 8Gi, or the size that the release already has, because a StatefulSet cannot change it.
  size: ""
  # Empty: the default class.
  storageClassName: ""

# A volume for each pod, for keys that are evicted from memory. It is deleted with the pod, because a node discards
# these keys at each start.
disk:
  enabled: false
  size: 10Gi
  # The node's limit. Keep it below `size`, to leave room for the file system.
  maxDisk: 8gb
  # Empty: the default class.
  storageClassName: ""

# Additional rumour.toml settings, as text. A change restarts the pods one by one.
settings: ""
# settings: |
#   replicas = 2
#   [[namespaces]]
#   name = "sessions"
#   prefix = "session:"

# Whether the pods' first address is an IPv6 address.
ipv6: false

# A stopping pod is killed after this time. Half of it is the node's handover_timeout. The other half must cover 15 s
# and up to two snapshots. Most stops take seconds.
terminationGracePeriodSeconds: 600

# For a bucket: the account that may use it, and variables such as AWS_REGION.
serviceAccountName: ""
extraEnv: []

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Empty: spread over machines and zones where that is possible.
topologySpreadConstraints: []
