{{/*
Helm reads 1.10 as 1.1, 0755 as 493 and no as false, before the chart sees them. This prints a line KEY=VALUE for each
number or boolean where fanoutd.yaml has a text. It takes the chart as root, a value, and the path of that value.
*/}}
{{- define "fanout.lostTexts" -}}
{{- if kindIs "map" .value -}}
  {{- range $key, $value := .value -}}
    {{- include "fanout.lostTexts" (dict "root" $.root "path" (append $.path $key) "value" $value) -}}
  {{- end -}}
{{- else if kindIs "slice" .value -}}
  {{- range .value -}}
    {{- include "fanout.lostTexts" (dict "root" $.root "path" $.path "value" .) -}}
  {{- end -}}
{{- else -}}
  {{- $key := join "." .path -}}
  {{- $takesText := not (has $key (.root.Files.Get "files/keys.yaml" | fromYaml).non_text_keys) -}}
  {{- /* An int64 is from --set, which keeps all digits. */ -}}
  {{- $converted := has (typeOf .value) (list "bool" "float64" "json.Number") -}}
  {{- if and $takesText $converted -}}{{- printf "config.%s=%s\n" $key (toJson .value) -}}{{- end -}}
{{- end -}}
{{- end -}}

{{/* Asks for quotes in the value config, or is empty. It leaves out what the configuration in "except" has, too. */}}
{{- define "fanout.askForQuotes" -}}
{{- $known := include "fanout.lostTexts" (dict "root" .root "path" list "value" .except) | splitList "\n" -}}
{{- $keys := list -}}
{{- range include "fanout.lostTexts" (dict "root" .root "path" list "value" .root.Values.config) | splitList "\n" | compact -}}
  {{- if not (has . $known) -}}{{- $keys = append $keys (splitList "=" . | first) -}}{{- end -}}
{{- end -}}
{{- with $keys -}}
Helm has read a number or a boolean in {{ uniq . | join ", " }}, which can change a text such as 1.10, 0755 or no: put each value in quotes, or use --set-string
{{- end -}}
{{- end -}}
