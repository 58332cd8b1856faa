{{- if include "fanout.hasSite" . -}}
{{- $name := include "fanout.name" . -}}
{{- $join := include "fanout.join" . | fromYaml -}}
{{- $expose := include "fanout.expose" . | fromYaml -}}
{{- $embedded := eq .Values.registry.type "embedded" -}}
{{- $trust := include "fanout.trustSecret" . -}}
{{- $reporter := include "fanout.reporter" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "fanout.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-members
  # A group is created when all of its first members answer, so none can wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "fanout.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- mergeOverwrite (deepCopy .Values.podLabels) (include "fanout.selector" . | fromYaml) | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "fanout.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{- end }}
    spec:
      {{- include "fanout.podSettings" . | nindent 6 }}
      # The agent hands over leadership and ends open transfers, which takes a few seconds.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- include "fanout.selector" . | nindent 16 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "fanout.selector" . | nindent 18 }}
          {{- end }}
      containers:
      - name: fanoutd
        {{- include "fanout.containerSettings" . | nindent 8 }}
        {{- if $join.enabled }}
        args: [pod]
        {{- else }}
        args: [--config, /etc/fanout/config/fanoutd.yaml]
        {{- end }}
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- if $join.enabled }}
        - {name: FANOUT_POD_DIR, value: /etc/fanout-chart}
        {{- end }}
        {{- if .Values.registry.secret }}
        - name: REGISTRY_USERNAME
          valueFrom: {secretKeyRef: {name: {{ quote .Values.registry.secret }}, key: username}}
        {{- end }}
        {{- with .Values.env }}{{ toYaml . | nindent 8 }}{{- end }}
        ports:
        - {name: fabric, containerPort: 7400}
        - {name: raft, containerPort: 7401}
        - {name: http, containerPort: 7402}
        {{- if $embedded }}
        - name: registry
          containerPort: {{ $expose.port }}
          {{- if eq $expose.type "HostPort" }}
          hostPort: {{ $expose.port }}
          {{- end }}
        {{- end }}
        # It answers once its files are open, which takes longer after a crash.
        startupProbe:
          httpGet: {path: /healthz, port: http, scheme: {{ include "fanout.scheme" . | upper }}}
          periodSeconds: 5
          failureThreshold: 120
        livenessProbe:
          httpGet: {path: /healthz, port: http, scheme: {{ include "fanout.scheme" . | upper }}}
          periodSeconds: 20
          timeoutSeconds: 10
          failureThreshold: 6
        # Nodes reach only the pods that are ready, so an embedded registry must be ready without a leader, too.
        readinessProbe:
          httpGet: {path: "/readyz{{ if $embedded }}?for=registry{{ end }}", port: http, scheme: {{ include "fanout.scheme" . | upper }}}
          periodSeconds: 5
          timeoutSeconds: 5
        {{- with .Values.resources }}
        resources: {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/fanoutd}
        - {name: tmp, mountPath: /tmp}
        {{- if $join.enabled }}
        - {name: data, mountPath: /etc/fanout, subPath: config}
        - {name: chart, mountPath: /etc/fanout-chart, readOnly: true}
        {{- else }}
        - {name: config, mountPath: /etc/fanout/config, readOnly: true}
        - {name: tls, mountPath: /etc/fanout/tls, readOnly: true}
        {{- end }}
        {{- if $reporter.namespaces }}
        - {name: reporter, mountPath: /etc/fanout-reporter, readOnly: true}
        {{- end }}
        {{- if $trust }}
        - {name: trust, mountPath: /etc/fanout-trust, readOnly: true}
        {{- end }}
        {{- if .Values.registry.secret }}
        - {name: registry, mountPath: /etc/fanout/registry, readOnly: true}
        {{- end }}
        {{- if .Values.registry.caSecret }}
        - {name: registry-ca, mountPath: /etc/fanout/registry-ca, readOnly: true}
        {{- end }}
        {{- range $i, $secret := .Values.secrets }}
        - {name: secret-{{ $i }}, mountPath: /etc/fanout/secrets/{{ $secret }}, readOnly: true}
        {{- end }}
      volumes:
      - name: tmp
        emptyDir: {}
      {{- if $join.enabled }}
      - name: chart
        projected:
          defaultMode: 0440
          sources:
          - configMap: {name: {{ $name }}}
          - secret: {name: {{ $name }}-join}
      {{- else }}
      - name: config
        configMap: {name: {{ $name }}}
      # All pods of a StatefulSet have the same volumes, so each pod finds its certificate by its name.
      - name: tls
        projected:
          defaultMode: 0440
          sources:
          {{- range until (int .Values.replicas) }}
          {{- $pod := printf "%s-%d" $name . }}
          - secret:
              name: {{ $pod }}-tls
              items:
              {{- range list "tls.crt" "tls.key" "ca.crt" }}
              - {key: {{ . }}, path: {{ $pod }}/{{ . }}}
              {{- end }}
          {{- end }}
      {{- end }}
      {{- if $reporter.namespaces }}
      # The site must also start if this secret is missing.
      - name: reporter
        secret: {secretName: {{ quote $reporter.secret }}, defaultMode: 0440, optional: true}
      {{- end }}
      {{- if $trust }}
      - name: trust
        secret:
          secretName: {{ quote $trust }}
          defaultMode: 0440
          items: [{key: root.pub, path: root.pub}, {key: signing.key, path: signing.key}]
      {{- end }}
      {{- if .Values.registry.secret }}
      - name: registry
        secret: {secretName: {{ quote .Values.registry.secret }}, defaultMode: 0440}
      {{- end }}
      {{- if .Values.registry.caSecret }}
      - name: registry-ca
        secret: {secretName: {{ quote .Values.registry.caSecret }}, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}]}
      {{- end }}
      {{- range $i, $secret := .Values.secrets }}
      - name: secret-{{ $i }}
        secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
      {{- end }}
  {{- $claim := include "fanout.claim" . | fromYaml }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $claim.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ $claim.size }}}
{{- end }}
