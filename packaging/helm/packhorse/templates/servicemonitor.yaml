{{- if .Values.serviceMonitor.enabled }}
{{- if not (or .Values.tls.existingSecret .Values.auth.allowPlaintext) }}
{{- fail "serviceMonitor sends a token, so it needs tls.existingSecret or auth.allowPlaintext" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The alert rules expect the job "packhorse".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "packhorse.selector" . | nindent 6 }}
      app.kubernetes.io/component: pods
  endpoints:
    - interval: {{ .Values.serviceMonitor.interval }}
      params: {cluster: ["false"]}
      authorization:
        credentials: {name: {{ required "serviceMonitor needs tokenSecret" .Values.serviceMonitor.tokenSecret | quote }}, key: token}
      {{- if .Values.tls.existingSecret }}
      port: https
      scheme: https
      tlsConfig:
        serverName: {{ include "packhorse.name" . }}.{{ .Release.Namespace }}.svc
        ca: {secret: {name: {{ quote .Values.tls.existingSecret }}, key: ca.crt}}
      {{- else }}
      port: http
      {{- end }}
{{- end }}
