{{- if include "fanout.hasSite" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "fanout.name" . }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "fanout.selector" . | nindent 6 }}
{{- end }}
