apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rumour.name" . }}
  labels:
    {{- include "rumour.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rumour.selector" . | nindent 6 }}
