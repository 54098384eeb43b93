apiVersion: v1
kind: Service
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "packhorse.selector" . | nindent 4 }}
  ports:
    {{- range $port, $number := include "packhorse.ports" . | fromYaml }}
    - {name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "packhorse.name" . }}-pods
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  # Nodes and members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "packhorse.selector" . | nindent 4 }}
  ports:
    {{- range $port, $number := include "packhorse.ports" . | fromYaml }}
    - {name: {{ $port }}, port: {{ $number }}, targetPort: {{ $port }}}
    {{- end }}
