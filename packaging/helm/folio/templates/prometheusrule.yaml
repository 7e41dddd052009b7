{{- $values := .Values.prometheusRule }}
{{- if $values.enabled }}
{{- $rules := .Files.Get "files/alerts.yaml"
  | replace "$job" (include "folio.job" .)
  | replace "$replicas" (toJson .Values.cluster.replicas)
  | replace "$backlogAgeSeconds" (toJson $values.backlogAgeSeconds)
  | fromYaml }}

{{- range $values.disabledAlerts }}
  {{- if not (hasKey $rules .) }}
    {{- fail (printf "prometheusRule.disabledAlerts has the unknown alert %s" .) }}
  {{- end }}
  {{- $_ := unset $rules . }}
{{- end }}
{{- if not .Values.cluster.enabled }}
  {{- $_ := unset $rules "FolioBrokerMissing" }}
{{- end -}}

apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "folio.metadata" (dict "root" . "values" $values) | nindent 2 }}
spec:
  groups:
    - name: folio
      rules:
        {{- range $name, $rule := $rules }}
        - alert: {{ $name }}
          expr: {{ quote $rule.expr }}
          for: {{ $rule.for }}
          labels: {{ merge dict ($values.alertLabels | default dict) (pick $rule "severity") | toJson }}
          annotations: {{ pick $rule "summary" "description" | toJson }}
        {{- end }}
{{- end }}
