{{- /* This file creates nothing. It refuses values that don't fit together. */ -}}
{{- $join := include "fanout.join" . | fromYaml -}}
{{- $expose := include "fanout.expose" . | fromYaml -}}
{{- $embedded := eq .Values.registry.type "embedded" -}}
{{- $headquarters := include "fanout.isHeadquarters" . -}}
{{- $several := gt (int .Values.replicas) 1 -}}

{{- /* A value with which the pods run already does not stop an upgrade. The notes name it. */ -}}
{{- $configMap := lookup "v1" "ConfigMap" .Release.Namespace (include "fanout.name" .) -}}
{{- with include "fanout.askForQuotes" (dict "root" . "except" (dig "data" "fanoutd.yaml" "{}" $configMap | fromYaml)) -}}
  {{- fail . -}}
{{- end -}}

{{- $spool := dig "limits" "spool" "20GiB" .Values.config | toJson | trimAll "\"" -}}
{{- $size := .Values.persistence.size -}}
{{- if not (contains "${" $spool) -}}
  {{- if ge (include "fanout.spool" $spool | float64) (include "fanout.bytes" $size | float64) -}}
    {{- fail (printf "persistence.size is %s, which must be more than config.limits.spool, %s: raise it, or set a smaller spool" $size $spool) -}}
  {{- end -}}
{{- end -}}

{{- if not (include "fanout.hasSite" .) -}}
  {{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "fanout.name" .) -}}
  {{- if or $installed $join.enabled $embedded .Values.tls.trustDomain .Values.tls.issuerRef.name -}}
    {{- fail "reporter.servers installs only a reporter, but this release has a site: remove it, since a site needs only reporter.namespaces" -}}
  {{- else if not .Values.reporter.namespaces -}}
    {{- fail "set reporter.namespaces to the namespaces whose workloads count, such as {shop}" -}}
  {{- else if not .Values.reporter.cluster -}}
    {{- fail "set reporter.cluster to a name that no other cluster of the group has, such as east" -}}
  {{- else if not .Values.reporter.secret -}}
    {{- fail "set reporter.secret to a secret whose key token has the output of \"fanoutctl token create --reporter NAME\"" -}}
  {{- end -}}
{{- end -}}

{{- if $join.enabled -}}
  {{- if .Values.tls.issuerRef.name -}}
    {{- fail "join.enabled and tls.issuerRef both give the pods their certificates: remove one of them" -}}
  {{- end -}}
  {{- if and $embedded (not $expose.hosts) -}}
    {{- fail "set expose.hosts to the name under which nodes will pull, such as {sz.example.com}. A token needs the same name in --registry-host" -}}
  {{- end -}}
  {{- if and $headquarters (not (include "fanout.trustSecret" .)) -}}
    {{- fail "headquarters needs keys to sign its records: create them with \"fanoutctl trust init --dir trust\", put trust/root.pub and trust/signing.key into a secret, and name it in trust.secret" -}}
  {{- end -}}
  {{- if and $several (not $join.addresses) -}}
    {{- fail "a release with join.enabled begins with one pod: set replicas to 1, and add the others later with \"fanoutctl token create --helm\"" -}}
  {{- end -}}
{{- else if $join.tokens -}}
  {{- fail "join.tokens has no effect without join.enabled: set it to true" -}}
{{- end -}}

{{- if and (include "fanout.trustSecret" .) (not $headquarters) -}}
  {{- fail "only headquarters may have the signing key: remove trust.secret" -}}
{{- end -}}

{{- if $expose.hosts -}}
  {{- if not $embedded -}}
    {{- fail "expose.hosts is only for the agent's own registry: remove it, or set registry.type to embedded" -}}
  {{- end -}}
  {{- if has (int $expose.port) (list 7400 7401 7402) -}}
    {{- fail "the agent needs the ports 7400 to 7402 itself: choose another expose.port" -}}
  {{- end -}}
  {{- if and (eq $expose.type "HostPort") $several -}}
    {{- fail "expose.type HostPort would send nodes to a pod that is down or empty: with several pods, use NodePort or LoadBalancer" -}}
  {{- end -}}
  {{- if and $expose.ip (has $expose.type (list "NodePort" "HostPort")) -}}
    {{- fail "expose.ip is only for the types LoadBalancer and ClusterIP: remove it" -}}
  {{- end -}}
  {{- $service := printf "%s-registry" (include "fanout.name" .) -}}
  {{- $address := dig "spec" "clusterIP" "" (lookup "v1" "Service" .Release.Namespace $service) -}}
  {{- if and (eq $expose.type "ClusterIP") $expose.ip $address (ne $expose.ip $address) -}}
    {{- fail (printf "Kubernetes can't change the address of a service: first run \"kubectl -n %s delete service %s\"" .Release.Namespace $service) -}}
  {{- end -}}
  {{- if and (include "fanout.servesOwnImage" .) (eq .Values.imagePullPolicy "Always") -}}
    {{- fail "with imagePullPolicy Always, the only pod could not start again once its node pulls through it: use IfNotPresent" -}}
  {{- end -}}
{{- end -}}

{{- /*
A rolling update restarts the last pod first, even if the others are down. With a new image or configuration, that pod
gets ready only with a majority, so nodes could no longer pull from it. If the last pod is down itself, the update waits
for it and does no harm. A group of two is left out, since it lacks its majority for a moment whenever it grows.
*/ -}}
{{- $name := include "fanout.name" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $pods := dig "spec" "replicas" 0 $set | int -}}
{{- $ready := dig "status" "readyReplicas" 0 $set | int -}}
{{- $minorityServes := and (ge $pods 3) (gt $ready 0) (le (mul $ready 2) $pods) -}}
{{- $rolls := ne (dig "spec" "updateStrategy" "type" "" $set) "OnDelete" -}}
{{- if and $embedded $minorityServes $rolls -}}
  {{- $last := printf "%s-%d" $name (sub $pods 1) -}}
  {{- $lastServes := false -}}
  {{- range dig "status" "conditions" list (lookup "v1" "Pod" .Release.Namespace $last) -}}
    {{- if and (eq .type "Ready") (eq .status "True") -}}{{- $lastServes = true -}}{{- end -}}
  {{- end -}}
  {{- $template := $set.spec.template -}}
  {{- $newImage := ne (first $template.spec.containers).image .Values.image -}}
  {{- $newConfig := ne (dig "metadata" "annotations" "checksum/config" "" $template) (include "fanout.config" . | sha256sum) -}}
  {{- if and $lastServes (or $newImage $newConfig) -}}
    {{- $problem := printf "this upgrade would restart %s, which could not serve again without a majority (pods ready: %d of %d)." $last $ready $pods -}}
    {{- $advice := "Bring the other pods back first. If the upgrade is meant to repair them, turn off automatic restarts, and repeat it:" -}}
    {{- $patch := `{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}` -}}
    {{- fail (printf "%s %s kubectl -n %s patch statefulset %s -p '%s'" $problem $advice .Release.Namespace $name $patch) -}}
  {{- end -}}
{{- end -}}
