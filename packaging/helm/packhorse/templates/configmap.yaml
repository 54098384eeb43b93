apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
data:
  packhorse.toml: {{ toJson .Values.config }}
