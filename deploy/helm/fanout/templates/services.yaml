{{- if include "fanout.hasSite" . -}}
{{- $name := include "fanout.name" . -}}
# Gives each pod its name. Members must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels:
    {{- include "fanout.labels" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "fanout.selector" . | nindent 4 }}
  ports:
  - {name: fabric, port: 7400, targetPort: fabric}
  - {name: raft, port: 7401, targetPort: raft}
  - {name: http, port: 7402, targetPort: http}
---
# For webhooks, and for clients of embedded registries.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  selector: {{- include "fanout.selector" . | nindent 4 }}
  # An upload can't continue at another registry.
  sessionAffinity: ClientIP
  ports:
  - {name: http, port: 7402, targetPort: http}
  {{- if eq .Values.registry.type "embedded" }}
  - {name: registry, port: 5000, targetPort: registry}
  {{- end }}
{{- $expose := include "fanout.expose" . | fromYaml }}
{{- if has $expose.type (list "NodePort" "LoadBalancer" "ClusterIP") }}
---
# For nodes and people. It has no other port, since the HTTP port has no login.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-registry
  labels: {{- include "fanout.labels" . | nindent 4 }}
  {{- with $expose.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $expose.type }}
  {{- with $expose.ip }}
  {{ ternary "loadBalancerIP" "clusterIP" (eq $expose.type "LoadBalancer") }}: {{ quote . }}
  {{- end }}
  selector: {{- include "fanout.selector" . | nindent 4 }}
  sessionAffinity: ClientIP
  ports:
  - name: registry
    port: {{ $expose.port }}
    targetPort: registry
    {{- if eq $expose.type "NodePort" }}
    nodePort: {{ $expose.port }}
    {{- end }}
{{- end }}
{{- if .Values.external.domain }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{- include "fanout.labels" $ | nindent 4 }}
  annotations:
    # external-dns reads the first prefix up to its version 0.21, and the second one afterwards.
    external-dns.alpha.kubernetes.io/hostname: {{ $pod }}.{{ $.Values.external.domain }}
    external-dns.kubernetes.io/hostname: {{ $pod }}.{{ $.Values.external.domain }}
    {{- with $.Values.external.annotations }}{{ toYaml . | nindent 4 }}{{- end }}
spec:
  type: {{ $.Values.external.type }}
  publishNotReadyAddresses: true
  selector:
    {{- include "fanout.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
  - {name: fabric, port: 7400, targetPort: fabric}
{{- end }}
{{- end }}
{{- end }}
