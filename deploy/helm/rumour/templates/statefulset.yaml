{{- include "rumour.check" . }}
{{- $name := include "rumour.name" . }}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "rumour.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-peers
  # Started in order, the first pod would wait for the second, which waits for the first to be ready.
  # Without the feature gate MaxUnavailableStatefulSet, a rollout may delete a pod while another is down. The deleted
  # pod then keeps serving until it has handed over its slots, which the grace period allows for.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "rumour.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "rumour.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: rumour
        {{- with .Values.settings }}
        checksum/settings: {{ sha256sum . | quote }}
        {{- end }}
        {{- if .Values.metrics.enabled }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "7490"
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # Service links would add variables that begin with RUMOUR_, like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- range $key := list "serviceAccountName" "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "rumour.selector" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      containers:
        - name: rumour
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: RUMOUR_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Empty, and so not set, unless Kubernetes copies this label from machines to their pods.
            - name: RUMOUR_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: RUMOUR_CONFIG
              value: /etc/rumour/settings/rumour.toml
            {{- with .Values.preset }}
            - name: RUMOUR_PRESET
              value: {{ . }}
            {{- end }}
            - name: RUMOUR_KEY_FILE
              value: /etc/rumour/secrets/cluster.key
            - name: RUMOUR_LISTEN
              value: "{{ $any }}:7400"
            - name: RUMOUR_ADVERTISE
              value: "{{ ternary "[$(POD_IP)]" "$(POD_IP)" .Values.ipv6 }}:7400"
            # A pod that exited after `rumour leave` would be started again, as a new member.
            - name: RUMOUR_STAY_AFTER_LEAVE
              value: "true"
            # Half of the grace period, which also covers the preStop hook and the snapshots.
            - name: RUMOUR_HANDOVER_TIMEOUT
              value: {{ div .Values.terminationGracePeriodSeconds 2 }}s
            - name: RUMOUR_REDIS
              value: "{{ $any }}:6379"
            # Use a DNS name, because a certificate cannot list a pod's address in advance.
            - name: RUMOUR_REDIS_ADVERTISE
              value: $(RUMOUR_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc:6379
            - name: RUMOUR_REDIS_USERS_FILE
              value: /etc/rumour/secrets/users.acl
            {{- if .Values.tls.enabled }}
            - name: RUMOUR_REDIS_CERT_FILE
              value: /etc/rumour/tls/tls.crt
            - name: RUMOUR_REDIS_CERT_KEY_FILE
              value: /etc/rumour/tls/tls.key
            {{- end }}
            {{- if .Values.tls.clientCertificates }}
            - name: RUMOUR_REDIS_CA_FILE
              value: /etc/rumour/tls/ca.crt
            {{- end }}
            # For the probes, `kubectl exec` and `kubectl port-forward`.
            - name: RUMOUR_ADMIN
              value: 127.0.0.1:7480
            {{- if .Values.metrics.enabled }}
            - name: RUMOUR_METRICS
              value: "{{ $any }}:7490"
            {{- end }}
            {{- with .Values.maxMemory }}
            - name: RUMOUR_MAX_MEMORY
              value: {{ . | quote }}
            {{- end }}
            {{- if .Values.snapshots.enabled }}
            - name: RUMOUR_SNAPSHOTS
              value: /var/lib/rumour/snapshots
            {{- end }}
            {{- if .Values.disk.enabled }}
            - name: RUMOUR_DISK
              value: /var/cache/rumour/evicted
            - name: RUMOUR_MAX_DISK
              value: {{ .Values.disk.maxDisk | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: peers
              containerPort: 7400
              protocol: UDP
            - name: redis
              containerPort: 6379
            {{- if .Values.preset }}
            - name: sentinel
              containerPort: 26379
            {{- end }}
            {{- if .Values.metrics.enabled }}
            - name: metrics
              containerPort: 7490
            {{- end }}
          readinessProbe:
            exec:
              command: [/usr/bin/rumour, health, --ready]
            periodSeconds: 5
            timeoutSeconds: 5
          # The probe is lenient, because a restart loses all of the pod's data.
          livenessProbe:
            exec:
              command: [/usr/bin/rumour, health]
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Clients are still sent here until every proxy knows that the pod is terminating.
            preStop:
              sleep:
                seconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # Whole folders: a file that is mounted by subPath never changes, and the node reads changed users and certificates again.
          volumeMounts:
            - name: settings
              mountPath: /etc/rumour/settings
              readOnly: true
            - name: secrets
              mountPath: /etc/rumour/secrets
              readOnly: true
            {{- if .Values.tls.enabled }}
            - name: tls
              mountPath: /etc/rumour/tls
              readOnly: true
            {{- end }}
            {{- if .Values.snapshots.enabled }}
            - name: state
              mountPath: /var/lib/rumour
            {{- end }}
            {{- if .Values.disk.enabled }}
            - name: disk
              mountPath: /var/cache/rumour
            {{- end }}
      volumes:
        {{- if .Values.disk.enabled }}
        - name: disk
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                {{- with .Values.disk.storageClassName }}
                storageClassName: {{ . | quote }}
                {{- end }}
                resources:
                  requests:
                    storage: {{ .Values.disk.size }}
        {{- end }}
        - name: settings
          configMap:
            name: {{ $name }}
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | quote }}
            defaultMode: 288 # 0440: the files are root's, and the node reads them by its group
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName | quote }}
            defaultMode: 288
        {{- end }}
  {{- if .Values.snapshots.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.snapshots.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "rumour.snapshotsSize" . }}
  {{- end }}
