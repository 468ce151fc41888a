# For deploy/check: all that can be left out is.
nodes: 1
tls:
  enabled: false
maxMemory: 512mb
resources:
  limits: null
