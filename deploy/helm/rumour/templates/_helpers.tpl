{{/* At most 52 characters, as Kubernetes adds a hash to a StatefulSet's name in a label of 63. */}}
{{- define "rumour.name" -}}
{{- contains "rumour" .Release.Name | ternary .Release.Name (printf "%s-rumour" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "rumour.selector" -}}
app.kubernetes.io/name: rumour
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "rumour.labels" -}}
{{ include "rumour.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{/* Kubernetes refuses an upgrade that changes a claim template, so an installed size overrides the default. */}}
{{- define "rumour.snapshotsSize" -}}
{{- $size := .Values.snapshots.size }}
{{- if not $size }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "rumour.name" .) }}
{{- range dig "spec" "volumeClaimTemplates" list $installed }}
{{- $size = .spec.resources.requests.storage }}
{{- end }}
{{- end }}
{{- $size | default "8Gi" }}
{{- end }}

{{/* Fails on values that would be silently ignored, or would get the pods killed for using too much memory. */}}
{{- define "rumour.check" -}}
{{- $own := list "name" "preset" "listen" "advertise" "seeds" "bootstrap_expect" "key_file" "redis" "redis_advertise" "redis_users_file"
    "redis_password_file" "redis_cert_file" "redis_cert_key_file" "redis_ca_file" "admin" "metrics" "max_memory" "stay_after_leave"
    "handover_timeout" }}
{{- if .Values.disk.enabled }}{{ $own = concat $own (list "disk" "max_disk") }}{{ end }}
{{- if .Values.snapshots.enabled }}{{ $own = append $own "snapshots" }}{{ end }}
{{- if .Values.preset }}{{ $own = append $own "sentinel" }}{{ end }}
{{- $beforeTables := regexSplit "(?m)^\\s*\\[" .Values.settings 2 | first }}
{{- range $own }}
{{- if regexMatch (printf "(?m)^\\s*%s\\s*=" .) $beforeTables }}
{{- fail (printf "settings: the chart sets %s; remove it, and see values.yaml for the available options" .) }}
{{- end }}
{{- end }}
{{- if and .Values.tls.clientCertificates (not .Values.tls.enabled) }}
{{- fail "tls.clientCertificates needs tls.enabled" }}
{{- end }}
{{- if and (regexMatch "^$|%$" .Values.maxMemory) (not (dig "limits" "memory" "" .Values.resources)) }}
{{- fail "maxMemory would be a share of the whole machine: give resources.limits.memory, or a size such as 512mb" }}
{{- end }}
{{- end }}
