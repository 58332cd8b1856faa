{{- $name := include "fanout.name" . -}}
{{- $expose := include "fanout.expose" . | fromYaml -}}
{{- if .Values.tls.issuerRef.name }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $pod }}
  labels: {{- include "fanout.labels" $ | nindent 4 }}
spec:
  secretName: {{ $pod }}-tls
  issuerRef: {{- toYaml $.Values.tls.issuerRef | nindent 4 }}
  duration: {{ $.Values.tls.duration }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  uris:
  - spiffe://{{ $.Values.tls.trustDomain }}/group/{{ $.Values.group }}/site/{{ $pod }}
  {{- with $expose.ips }}
  ipAddresses: {{- toYaml . | nindent 2 }}
  {{- end }}
  # Nodes pull from the first name, so those of services are left out if the registry is exposed.
  dnsNames:
  {{- if $expose.hosts }}
  {{- with $expose.names }}{{ toYaml . | nindent 2 }}{{- end }}
  {{- else }}
  - {{ $name }}.{{ $.Release.Namespace }}.svc
  - {{ $pod }}.{{ include "fanout.domain" $ }}
  {{- end }}
  {{- with $.Values.tls.dnsNames }}{{ toYaml . | nindent 2 }}{{- end }}
{{- end }}
{{- end }}
