{{/* The name of all objects. Pods add a number and services a word to it, within 63 characters. */}}
{{- define "fanout.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains "fanout" $name) -}}{{- $name = printf "%s-fanout" $name -}}{{- end -}}
{{- .Values.fullnameOverride | default $name | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "fanout.selector" -}}
app.kubernetes.io/name: fanout
app.kubernetes.io/instance: {{ include "fanout.name" . }}
{{- end -}}

{{- define "fanout.labels" -}}
{{ include "fanout.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* The domain in which each pod has its name, also while it is not ready. */}}
{{- define "fanout.domain" -}}
{{ include "fanout.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* Where groups below and people reach the pod of a name. */}}
{{- define "fanout.advertise" -}}
{{ .pod }}.{{ .root.Values.external.domain | default (include "fanout.domain" .root) }}:7400
{{- end -}}

{{/*
The values join, trust, expose and reporter, with their defaults. "helm upgrade --reuse-values" of a release that is older
than these values has none of them.
*/}}
{{- define "fanout.join" -}}
{{- merge (deepCopy (.Values.join | default dict)) (dict "enabled" false "addresses" list "authorities" list "tokens" dict) | toYaml -}}
{{- end -}}

{{- define "fanout.trustSecret" -}}
{{- (.Values.trust | default dict).secret | default "" -}}
{{- end -}}

{{- define "fanout.expose" -}}
{{- $expose := merge (deepCopy (.Values.expose | default dict)) (dict "hosts" list "type" "NodePort") -}}
{{- if not $expose.hosts -}}
  {{- $expose = dict "hosts" list "type" "" "port" 5000 -}}
{{- else if not $expose.port -}}
  {{- $_ := set $expose "port" (ternary 30500 5000 (eq $expose.type "NodePort")) -}}
{{- end -}}
{{- $names := list -}}
{{- $ips := list -}}
{{- range $expose.hosts -}}
  {{- if regexMatch "^[0-9.]+$|:" . -}}{{- $ips = append $ips . -}}{{- else -}}{{- $names = append $names . -}}{{- end -}}
{{- end -}}
{{- merge $expose (dict "names" $names "ips" $ips) | toYaml -}}
{{- end -}}

{{- define "fanout.reporter" -}}
{{- $name := include "fanout.name" . -}}
{{- $defaults := dict "namespaces" list "servers" list "cluster" $name "secret" (printf "%s-reporter" $name) -}}
{{- merge (deepCopy (.Values.reporter | default dict)) $defaults | toYaml -}}
{{- end -}}

{{/* "true" unless the release has only a reporter. */}}
{{- define "fanout.hasSite" -}}
{{- if not (include "fanout.reporter" . | fromYaml).servers -}}true{{- end -}}
{{- end -}}

{{/* "true" at headquarters, and otherwise empty. */}}
{{- define "fanout.isHeadquarters" -}}
{{- if not (contains "/" .Values.group) -}}true{{- end -}}
{{- end -}}

{{/* "true" if the nodes may get fanout's own image from the only pod, which can't serve while it restarts. */}}
{{- define "fanout.servesOwnImage" -}}
{{- if and (eq .Values.registry.type "embedded") (eq (int .Values.replicas) 1) -}}true{{- end -}}
{{- end -}}

{{/* fanoutd.yaml, the same for all pods. With join, each pod adds the paths of its certificate and what it has learned. */}}
{{- define "fanout.config" -}}
{{- $join := include "fanout.join" . | fromYaml -}}
{{- $expose := include "fanout.expose" . | fromYaml -}}
{{- $name := include "fanout.name" . -}}
{{- $domain := include "fanout.domain" . -}}
{{- $pod := "${POD_NAME}" -}}
{{- $members := dict -}}
{{- range until (int .Values.replicas) -}}
  {{- $_ := set $members (printf "%s-%d" $name .) (printf "%s-%d.%s:7401" $name . $domain) -}}
{{- end -}}
{{- $fabric := dict "listen" "0.0.0.0:7400" "advertise" (include "fanout.advertise" (dict "root" . "pod" $pod)) -}}
{{- if not (include "fanout.isHeadquarters" .) -}}
  {{- if .Values.parents -}}
    {{- $_ := set $fabric "parents" .Values.parents -}}
  {{- else if not $join.enabled -}}
    {{- fail (printf "set parents to the addresses of the agents above group %s, such as {fanout-hq-0.example.com:7400}" .Values.group) -}}
  {{- end -}}
{{- end -}}
{{- $registry := dict "type" .Values.registry.type -}}
{{- $webhook := dict -}}
{{- if eq .Values.registry.type "embedded" -}}
  {{- /* The site reports the port on which it listens, so that must be the one that nodes use. */ -}}
  {{- $_ := set $registry "listen" (printf "0.0.0.0:%d" (int $expose.port)) -}}
  {{- if $expose.hosts -}}{{- $_ := set $registry "auth" (dict "anonymousPull" true) -}}{{- end -}}
{{- else if ne .Values.registry.type "none" -}}
  {{- $_ := set $registry "url" (required "set registry.url to the address that users log in to, such as https://harbor.example.com; to keep the values of an installed release, add --reuse-values" .Values.registry.url) -}}
  {{- if gt (int .Values.replicas) 1 -}}{{- $_ := set $registry "shared" $name -}}{{- end -}}
  {{- if .Values.registry.secret -}}
    {{- $_ := set $registry "username" "${REGISTRY_USERNAME}" -}}
    {{- $_ := set $registry "passwordFile" "/etc/fanout/registry/password" -}}
    {{- if and (eq .Values.registry.type "harbor") (include "fanout.isHeadquarters" .) -}}
      {{- $_ := set $webhook "secretFile" "/etc/fanout/registry/webhook" -}}
      {{- $_ := set $webhook "url" (include "fanout.webhook" .) -}}
    {{- end -}}
  {{- end -}}
  {{- if .Values.registry.caSecret -}}{{- $_ := set $registry "caFile" "/etc/fanout/registry-ca/ca.crt" -}}{{- end -}}
{{- end -}}
{{- $config := dict
  "site" $pod
  "group" .Values.group
  "dataDir" "/var/lib/fanoutd"
  "raft" (dict "listen" "0.0.0.0:7401" "advertise" (printf "%s.%s:7401" $pod $domain) "members" $members)
  "fabric" $fabric
  "http" (dict "listen" "0.0.0.0:7402")
  "registry" $registry -}}
{{- if $join.enabled -}}
  {{- $_ := set $config "holds" (dict "staged" "private") -}}
  {{- $_ := set $config.http "hosts" (list (printf "%s.%s" $pod $domain) (printf "%s.%s.svc" $name .Release.Namespace) "localhost") -}}
  {{- $_ := set $config.http "hostsOnlyForPage" true -}}
  {{- if include "fanout.isHeadquarters" . -}}{{- $_ := set $config "rollouts" (dict "checks" list) -}}{{- end -}}
{{- else -}}
  {{- $_ := set $config "tls" (dict
    "cert" (printf "/etc/fanout/tls/%s/tls.crt" $pod)
    "key" (printf "/etc/fanout/tls/%s/tls.key" $pod)
    "ca" (printf "/etc/fanout/tls/%s/ca.crt" $pod)
    "trustDomain" (required "set tls.trustDomain to the name that all certificates of the tree have, such as example.com; or join with a token, as docs/install/kubernetes.md shows" .Values.tls.trustDomain)) -}}
{{- end -}}
{{- if include "fanout.trustSecret" . -}}
  {{- $_ := set $config "trust" (dict "root" "/etc/fanout-trust/root.pub" "key" "/etc/fanout-trust/signing.key" "records" "signed") -}}
{{- end -}}
{{- if (include "fanout.reporter" . | fromYaml).namespaces -}}
  {{- $_ := set $config "reporter" (dict "tokenFile" "/etc/fanout-reporter/token") -}}
{{- end -}}
{{- if $webhook -}}{{- $_ := set $config "webhook" $webhook -}}{{- end -}}
{{- mergeOverwrite $config (deepCopy .Values.config) | toYaml -}}
{{- end -}}

{{/* The labels and annotations of a pod that is no site. Its name keeps it out of the sites' services. */}}
{{- define "fanout.podMetadata" -}}
{{- $own := dict "app.kubernetes.io/name" .name "app.kubernetes.io/instance" (include "fanout.name" .root) -}}
labels: {{- mergeOverwrite (deepCopy .root.Values.podLabels) $own | toYaml | nindent 2 }}
{{- with .root.Values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* What all pods of a release share. */}}
{{- define "fanout.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- $port := int (include "fanout.expose" . | fromYaml).port }}
  {{- if lt $port 1024 }}
  sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "{{ $port }}"}]
  {{- end }}
{{- end -}}

{{- define "fanout.containerSettings" -}}
image: {{ required "set image to where you pushed the image of \"make package\", such as registry.example.com/fanout:1" .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* Where Harbor reports pushes. */}}
{{- define "fanout.webhook" -}}
{{ include "fanout.scheme" . }}://{{ include "fanout.name" . }}.{{ .Release.Namespace }}.svc:7402/hooks/harbor
{{- end -}}

{{- define "fanout.scheme" -}}
{{- if dig "http" "tls" "cert" "" .Values.config -}}https{{- else -}}http{{- end -}}
{{- end -}}

{{/* Size and class of new volumes. A StatefulSet that exists keeps them: Kubernetes refuses to change them there. */}}
{{- define "fanout.claim" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "fanout.name" .) -}}
{{- $claims := dig "spec" "volumeClaimTemplates" list $set -}}
{{- if $claims -}}
  {{- $spec := (first $claims).spec -}}
  {{- dict "size" $spec.resources.requests.storage "storageClass" (dig "storageClassName" "" $spec) | toYaml -}}
{{- else -}}
  {{- .Values.persistence | toYaml -}}
{{- end -}}
{{- end -}}

{{/* The bytes of a quantity such as 40Gi or 1.5Ti. Kubernetes stores 1.1Ti in thousandths of a byte, with the unit m. */}}
{{- define "fanout.bytes" -}}
{{- $units := dict "m" 0.001 "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "P" 1000000000000000 -}}
{{- $units = merge $units (dict "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624) -}}
{{- mulf (regexFind "^[0-9.]+" . | float64) (get $units (regexFind "[A-Za-z]*$" .)) | int64 -}}
{{- end -}}

{{/* The bytes of config.limits.spool, such as 20GiB, as fanoutd reads it. */}}
{{- define "fanout.spool" -}}
{{- $units := dict "" 1 "b" 1 "kb" 1e3 "mb" 1e6 "gb" 1e9 "tb" 1e12 "kib" 1024 "mib" 1048576 "gib" 1073741824 "tib" 1099511627776 -}}
{{- $unit := regexFind "[A-Za-z]*$" . | lower -}}
{{- if not (and (regexMatch "^[0-9]+([.][0-9]+)? *[A-Za-z]*$" .) (hasKey $units $unit)) -}}
  {{- fail (printf "config.limits.spool is %s, which is not a size: write one such as 20GiB" .) -}}
{{- end -}}
{{- mulf (regexFind "^[0-9.]+" . | float64) (get $units $unit) -}}
{{- end -}}
