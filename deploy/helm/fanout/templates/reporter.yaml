{{- $reporter := include "fanout.reporter" . | fromYaml -}}
{{- if $reporter.namespaces -}}
{{- $site := include "fanout.name" . -}}
{{- $name := printf "%s-reporter" $site -}}
{{- $selector := dict "app.kubernetes.io/name" "fanout-reporter" "app.kubernetes.io/instance" $site -}}
{{- $servers := $reporter.servers -}}
{{- if not $servers -}}
  {{- range until (int .Values.replicas) -}}
    {{- $servers = append $servers (printf "%s-%d.%s:7400" $site . (include "fanout.domain" $)) -}}
  {{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  replicas: 1
  # Two reporters of one cluster would replace each other's reports.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata: {{- include "fanout.podMetadata" (dict "root" . "name" "fanout-reporter") | nindent 6 }}
    spec:
      {{- set (include "fanout.podSettings" . | fromYaml) "automountServiceAccountToken" true | toYaml | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
      - name: reporter
        {{- include "fanout.containerSettings" . | nindent 8 }}
        command: [fanoutctl, report, --kubernetes]
        args:
        - --cluster={{ $reporter.cluster }}
        - --namespace={{ join "," $reporter.namespaces }}
        - --server={{ join "," $servers }}
        - --token-file=/etc/fanout-reporter/token
        {{- with $reporter.grace }}
        - --grace={{ . }}
        {{- end }}
        {{- with $reporter.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: token, mountPath: /etc/fanout-reporter, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: {{ quote $reporter.secret }}, defaultMode: 0440, items: [{key: token, path: token}]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
{{- if not .Values.reporter.secret }}
---
# The agents accept this token for reports, and for nothing else. An upgrade keeps it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
data:
  token: {{ dig "data" "token" (randAlphaNum 40 | b64enc) (lookup "v1" "Secret" .Release.Namespace $name) | quote }}
{{- end }}
{{- $role := printf "%s-%s" .Release.Namespace $name }}
{{- range $reporter.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels: {{- include "fanout.labels" $ | nindent 4 }}
rules:
- {verbs: [list], apiGroups: [""], resources: [pods]}
- {verbs: [list], apiGroups: [apps], resources: [deployments, replicasets, statefulsets, daemonsets]}
- {verbs: [list], apiGroups: [batch], resources: [jobs, cronjobs]}
- {verbs: [list], apiGroups: [source.toolkit.fluxcd.io], resources: [ocirepositories]}
- {verbs: [list], apiGroups: [kustomize.toolkit.fluxcd.io], resources: [kustomizations]}
- {verbs: [list], apiGroups: [helm.toolkit.fluxcd.io], resources: [helmreleases]}
- {verbs: [list], apiGroups: [argoproj.io], resources: [applications]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels: {{- include "fanout.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}}
subjects:
- {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- end }}
