# For deploy/check: values from 0.4.0, as `helm upgrade --reuse-values` passes them.
disk: null
snapshots:
  enabled: true
  size: 4Gi
terminationGracePeriodSeconds: 300
