{{- if and .Values.monitoring.enabled (include "fanout.hasSite" .) }}
{{- $name := include "fanout.name" . -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "fanout.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{- end }}
spec:
  selector:
    matchLabels:
      {{- include "fanout.selector" . | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
  - port: http
    scheme: {{ include "fanout.scheme" . }}
    {{- if eq (include "fanout.scheme" .) "https" }}
    tlsConfig: {insecureSkipVerify: true}
    {{- end }}
    honorLabels: true        # keep the labels "group" and "site" of the metrics
    relabelings:
    - {targetLabel: job, replacement: fanout}   # the alerts use this name
    - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "fanout.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{- end }}
spec:
  {{- .Files.Get "files/fanout.rules.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    {{- include "fanout.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  fanout.json: |
    {{- .Files.Get "files/fanout.json" | nindent 4 }}
{{- end }}
{{- end }}
