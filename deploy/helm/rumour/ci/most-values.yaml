# For deploy/check: every branch of the templates that the defaults and the preset do not take.
nodes: 5
image:
  repository: registry.example/rumour
  tag: "1"
imagePullSecrets: [{name: registry}]
tls:
  clientCertificates: true
metrics:
  enabled: true
snapshots:
  enabled: true
  storageClassName: fast
disk:
  enabled: true
  storageClassName: local
settings: |
  replicas = 2
  snapshot_keep = 2

  [[namespaces]]
  name = "sessions"
  prefix = "session:"
  max_memory = "64mb"
ipv6: true
serviceAccountName: cache
extraEnv: [{name: RUMOUR_LOG_JSON, value: "true"}]
podAnnotations: {team: shop}
podLabels: {team: shop}
priorityClassName: high
nodeSelector: {pool: memory}
tolerations: [{key: pool, operator: Exists}]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {app.kubernetes.io/name: rumour}}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
