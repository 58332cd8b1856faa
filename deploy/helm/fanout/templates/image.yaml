{{- /*
Nodes may get fanout's own image from the only pod. A node that lacks the image could then never start that pod. So each
node gets the image while the pod still serves.
*/ -}}
{{- if include "fanout.servesOwnImage" . }}
{{- $name := include "fanout.name" . -}}
{{- $resources := dict "requests" (dict "cpu" "1m" "memory" "16Mi") "limits" (dict "cpu" "200m" "memory" "128Mi") -}}

{{- if (include "fanout.join" . | fromYaml).enabled }}
# Keeps the image on each node to which the pod may move. The kubelet removes only images that no container uses.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}-image
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  updateStrategy:
    rollingUpdate: {maxUnavailable: 100%}
  selector:
    matchLabels: {app.kubernetes.io/name: fanout-image, app.kubernetes.io/instance: {{ $name }}}
  template:
    metadata: {{- include "fanout.podMetadata" (dict "root" . "name" "fanout-image") | nindent 6 }}
    spec:
      {{- include "fanout.podSettings" . | nindent 6 }}
      containers:
      - name: idle
        {{- include "fanout.containerSettings" . | nindent 8 }}
        args: [pod, --idle]
        resources: {{- toYaml $resources | nindent 10 }}
{{- end }}

{{- /* The first job finds the pod's node by affinity, so it also works where the chart can't look at the cluster. */ -}}
{{- $nodes := list "" -}}
{{- if and .Release.IsUpgrade (lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-image" $name)) -}}
  {{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- $keepsImage := and (eq (get $labels "app.kubernetes.io/name") "fanout-image") (eq (get $labels "app.kubernetes.io/instance") $name) -}}
    {{- $ready := false -}}
    {{- range .status.conditions -}}{{- if and (eq .type "Ready") (eq .status "True") -}}{{- $ready = true -}}{{- end -}}{{- end -}}
    {{- if and $keepsImage $ready (ne (first .spec.containers).image $.Values.image) -}}
      {{- $nodes = append $nodes .spec.nodeName -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- range $i, $node := $nodes }}
---
# Pulls the new image. If that fails, helm stops here, and the old pod keeps serving.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-pull-{{ $i }}
  labels: {{- include "fanout.labels" $ | nindent 4 }}
  annotations:
    # A rollback runs the hooks of an old revision, whose nodes may be gone.
    helm.sh/hook: pre-upgrade{{ if not $node }},pre-rollback{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "fanout.podMetadata" (dict "root" $ "name" "fanout-pull") | nindent 6 }}
    spec:
      {{- include "fanout.podSettings" $ | nindent 6 }}
      restartPolicy: Never
      {{- if $node }}
      nodeName: {{ quote $node }}
      {{- else }}
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "fanout.selector" $ | nindent 18 }}
      {{- end }}
      containers:
      - name: pull
        {{- include "fanout.containerSettings" $ | nindent 8 }}
        args: [--version]
        resources: {{- toYaml $resources | nindent 10 }}
{{- end }}
{{- end }}
