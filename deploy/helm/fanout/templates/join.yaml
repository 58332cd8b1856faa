{{- $join := include "fanout.join" . | fromYaml -}}
{{- if $join.enabled }}
# The pods read this while they run, so a new token restarts none of them.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "fanout.name" . }}-join
  labels: {{- include "fanout.labels" . | nindent 4 }}
data:
  {{- $release := dict
    "name" .Release.Name
    "namespace" .Release.Namespace
    "group" .Values.group
    "domain" (include "fanout.domain" .)
    "registryHosts" (include "fanout.expose" . | fromYaml).hosts
    "addresses" $join.addresses
    "authorities" $join.authorities
    "tokens" $join.tokens }}
  release.yaml: {{ toYaml $release | b64enc }}
{{- end }}
