{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "packhorse.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
  # The data outlives the release, and with it the administrator's password.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range list "admin-password" "cluster-secret" "replication-secret" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $existing }}
  {{- end }}
{{- end }}
