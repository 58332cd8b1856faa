{{- if include "fanout.hasSite" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "fanout.name" . }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
data:
  fanoutd.yaml: |
    {{- include "fanout.config" . | nindent 4 }}
{{- end }}
