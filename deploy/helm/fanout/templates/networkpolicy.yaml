{{- if and .Values.networkPolicy.enabled (include "fanout.hasSite" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "fanout.name" . }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "fanout.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
  - ports:
    - {port: fabric}
    {{- if eq .Values.registry.type "embedded" }}
    - {port: registry}
    {{- end }}
  - ports:
    - {port: raft}
    from:
    - podSelector:
        matchLabels: {{- include "fanout.selector" . | nindent 10 }}
  {{- with .Values.networkPolicy.http }}
  - ports:
    - {port: http}
    from: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
