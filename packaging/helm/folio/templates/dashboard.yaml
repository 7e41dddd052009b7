{{- if .Values.dashboard.enabled }}
{{- /* Several releases can share a Grafana, which needs distinct IDs, titles and file names. */}}
{{- $job := include "folio.job" . }}
{{- $id := print "folio-" (sha256sum $job | trunc 12) }}
{{- $dashboard := .Files.Get "files/dashboard.json" | mustFromJson }}
{{- $_ := set $dashboard "uid" $id }}
{{- $_ := set $dashboard "title" (printf "Folio (%s)" $job) }}
{{- range $dashboard.templating.list }}
  {{- if eq .name "job" }}
    {{- $_ := set . "current" (dict "text" $job "value" $job) }}
  {{- end }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "folio.metadata" (dict "root" . "suffix" "-dashboard" "values" .Values.dashboard) | nindent 2 }}
data:
  {{ $id }}.json: |
    {{- toPrettyJson $dashboard | nindent 4 }}
{{- end }}
