apiVersion: v2
name: rumour
description: A peer-to-peer cache for Redis clients
type: application
version: 0.7.0
appVersion: "0.7.0"
# The image has no `sleep`, so the chart uses Kubernetes' built-in pre-stop sleep.
kubeVersion: ">=1.30.0-0"
keywords: [cache, redis]
