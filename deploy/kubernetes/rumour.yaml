# Rendered from deploy/helm/rumour by `deploy/check --render`. It needs an image and two Secrets: see docs/operate/deploying.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rumour
  labels:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
    app.kubernetes.io/version: "0.7.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: rumour
      app.kubernetes.io/instance: "rumour"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: rumour
  labels:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
    app.kubernetes.io/version: "0.7.0"
data:
  rumour.toml: |
    # Set here, not in the pod spec, so that changing the number of pods restarts none.
    seeds = ["rumour-peers:7400"]
    # More than half of the pods.
    bootstrap_expect = 2
---
apiVersion: v1
kind: Service
metadata:
  name: rumour
  labels:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
    app.kubernetes.io/version: "0.7.0"
spec:
  selector:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
  ports:
    - name: redis
      port: 6379
      targetPort: redis
---
apiVersion: v1
kind: Service
metadata:
  name: rumour-peers
  labels:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
    app.kubernetes.io/version: "0.7.0"
spec:
  clusterIP: None
  # No pod gets ready before it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
  ports:
    - name: peers
      port: 7400
      protocol: UDP
      targetPort: peers
    - name: redis
      port: 6379
      targetPort: redis
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rumour
  labels:
    app.kubernetes.io/name: rumour
    app.kubernetes.io/instance: "rumour"
    app.kubernetes.io/version: "0.7.0"
spec:
  replicas: 3
  serviceName: rumour-peers
  # Started in order, the first pod would wait for the second, which waits for the first to be ready.
  # Without the feature gate MaxUnavailableStatefulSet, a rollout may delete a pod while another is down. The deleted
  # pod then keeps serving until it has handed over its slots, which the grace period allows for.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: rumour
      app.kubernetes.io/instance: "rumour"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: rumour
        app.kubernetes.io/instance: "rumour"
      annotations:
        kubectl.kubernetes.io/default-container: rumour
    spec:
      automountServiceAccountToken: false
      # Service links would add variables that begin with RUMOUR_, like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: rumour
              app.kubernetes.io/instance: "rumour"
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: rumour
              app.kubernetes.io/instance: "rumour"
      containers:
        - name: rumour
          image: "rumour:0.7.0"
          imagePullPolicy: IfNotPresent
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
            - name: RUMOUR_KEY_FILE
              value: /etc/rumour/secrets/cluster.key
            - name: RUMOUR_LISTEN
              value: "0.0.0.0:7400"
            - name: RUMOUR_ADVERTISE
              value: "$(POD_IP):7400"
            # A pod that exited after `rumour leave` would be started again, as a new member.
            - name: RUMOUR_STAY_AFTER_LEAVE
              value: "true"
            # Half of the grace period, which also covers the preStop hook and the snapshots.
            - name: RUMOUR_HANDOVER_TIMEOUT
              value: 300s
            - name: RUMOUR_REDIS
              value: "0.0.0.0:6379"
            # Use a DNS name, because a certificate cannot list a pod's address in advance.
            - name: RUMOUR_REDIS_ADVERTISE
              value: $(RUMOUR_NAME).rumour-peers.$(POD_NAMESPACE).svc:6379
            - name: RUMOUR_REDIS_USERS_FILE
              value: /etc/rumour/secrets/users.acl
            - name: RUMOUR_REDIS_CERT_FILE
              value: /etc/rumour/tls/tls.crt
            - name: RUMOUR_REDIS_CERT_KEY_FILE
              value: /etc/rumour/tls/tls.key
            # For the probes, `kubectl exec` and `kubectl port-forward`.
            - name: RUMOUR_ADMIN
              value: 127.0.0.1:7480
          ports:
            - name: peers
              containerPort: 7400
              protocol: UDP
            - name: redis
              containerPort: 6379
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
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 1Gi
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
            - name: tls
              mountPath: /etc/rumour/tls
              readOnly: true
      volumes:
        - name: settings
          configMap:
            name: rumour
        - name: secrets
          secret:
            secretName: "rumour"
            defaultMode: 288 # 0440: the files are root's, and the node reads them by its group
        - name: tls
          secret:
            secretName: "rumour-tls"
            defaultMode: 288
