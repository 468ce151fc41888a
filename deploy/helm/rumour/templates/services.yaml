apiVersion: v1
kind: Service
metadata:
  name: {{ include "rumour.name" . }}
  labels:
    {{- include "rumour.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "rumour.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
    {{- if .Values.preset }}
    - name: sentinel
      port: 26379
      targetPort: sentinel
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rumour.name" . }}-peers
  labels:
    {{- include "rumour.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # No pod gets ready before it has found the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "rumour.selector" . | nindent 4 }}
  ports:
    - name: peers
      port: 7400
      protocol: UDP
      targetPort: peers
    - name: redis
      port: 6379
      targetPort: redis
    {{- if .Values.preset }}
    - name: sentinel
      port: 26379
      targetPort: sentinel
    {{- end }}
    {{- if .Values.metrics.enabled }}
    - name: metrics
      port: 7490
      targetPort: metrics
    {{- end }}
