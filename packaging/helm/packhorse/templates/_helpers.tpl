{{/* A StatefulSet adds a hash to its name in a label, which may have 63 characters. */}}
{{- define "packhorse.name" -}}
{{ contains "packhorse" .Release.Name | ternary .Release.Name (print .Release.Name "-packhorse") | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "packhorse.selector" -}}
app.kubernetes.io/name: packhorse
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "packhorse.labels" -}}
{{ include "packhorse.selector" . }}
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "packhorse.replicas" -}}
{{ kindIs "invalid" .Values.replicas | ternary (get (dict "single" 1 "replica-set" 3 "ha" 2 "cluster" 3) .Values.mode) .Values.replicas }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "packhorse.domain" -}}
{{ include "packhorse.name" . }}-pods.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The members of a replica set, as the argument of --replicas. */}}
{{- define "packhorse.members" -}}
{{- $members := list }}
{{- range until (include "packhorse.replicas" . | int) }}
{{- $pod := printf "%s-%d" (include "packhorse.name" $) . }}
{{- $members = append $members (printf "%s=%s.%s:5680" $pod $pod (include "packhorse.domain" $)) }}
{{- end }}
{{- join "," $members }}
{{- end }}

{{/* The key with the secret of a replica set. "helm upgrade --reuse-values" lacks the defaults of newer values. */}}
{{- define "packhorse.replicationKey" -}}
{{ or .Values.auth.replicationKey "replication-secret" }}
{{- end }}

{{/* Fails if a value conflicts with a replica set. 0 replicas stop it. */}}
{{- define "packhorse.checkReplicaSet" -}}
{{- $replicas := include "packhorse.replicas" . | int }}
{{- if not (has $replicas (list 0 3 5)) }}{{ fail (printf "replicas must be 3 or 5 in mode replica-set, got %d" $replicas) }}{{ end }}
{{- range list "cloudNativePG" "existingSecret" "caSecret" }}
{{- if get $.Values.postgres . }}{{ fail (printf "postgres.%s must not be set in mode replica-set, which copies the journal; use mode ha" .) }}{{ end }}
{{- end }}
{{- if .Values.tls.betweenNodes }}{{ fail "tls.betweenNodes must not be set in mode replica-set, whose members always use TLS" }}{{ end }}
{{- if eq (include "packhorse.replicationKey" .) (or .Values.auth.previousReplicationKey "") }}
{{- fail "auth.previousReplicationKey must differ from auth.replicationKey" }}
{{- end }}
{{- end }}

{{/* The ports for clients, by name. */}}
{{- define "packhorse.ports" -}}
{{ if .Values.tls.existingSecret }}{amqps: 5671, auto-tls: 61617, https: 8671}{{ else }}{amqp: 5672, auto: 61616, http: 8672}{{ end }}
{{- end }}

{{/* Turns a prefix and a map of settings, flat or by section, into arguments. */}}
{{- define "packhorse.settings" -}}
{{- range $name, $value := last . }}
{{- if kindIs "map" $value }}{{ include "packhorse.settings" (list (print $name ".") $value) }}
{{- else }}
{{- if kindIs "float64" $value }}{{ $value = toJson $value }}{{ else if kindIs "slice" $value }}{{ $value = join "," $value }}{{ end }}
- {{ print "--set=" (first $) $name "=" $value | replace "$" "$$" | quote }}
{{- end }}
{{- end }}
{{- end }}
