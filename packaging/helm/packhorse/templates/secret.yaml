{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "packhorse.name" .) }}
{{- $data := dig "data" dict $existing }}
{{- $replicationKey := include "packhorse.replicationKey" . }}
{{- if and (eq .Values.mode "replica-set") (not (hasKey $data $replicationKey)) }}
{{- /* A member that restarts with a new secret could not join the others. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "packhorse.name" .) }}
{{- if and (dig "spec" "replicas" 0 $running) (contains "replication.secret_file" (toJson $running)) }}
{{- fail (printf "the Secret %s has no key %s, and the running members would refuse a new secret; restore the key, or introduce it as auth.previousReplicationKey first" (include "packhorse.name" .) $replicationKey) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
  # The data outlives the release, and with it the administrator's password.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- /* No key is dropped, because pods that an update has not reached yet may still read it. */}}
  {{- $wanted := list "admin-password" "cluster-secret" $replicationKey .Values.auth.previousReplicationKey }}
  {{- range concat $wanted (keys $data) | compact | uniq | sortAlpha }}
  {{ quote . }}: {{ dig . (randAlphaNum 32 | b64enc) $data | quote }}
  {{- end }}
{{- end }}
