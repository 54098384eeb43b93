{{- if and .Values.disruptionBudget (gt (include "packhorse.replicas" . | int) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "packhorse.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "packhorse.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- if semverCompare ">=1.27.0-0" .Capabilities.KubeVersion.Version }}
  # Without a majority no pod is ready, and none could otherwise be moved off its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels: {{- include "packhorse.selector" . | nindent 6 }}
{{- end }}
