{{- define "folio.metricsEndpoint" -}}
{{- $port := (include "folio.ports" . | fromYaml).http -}}
port: {{ $port.name }}
scheme: {{ $port.scheme }}
path: /metrics
# Otherwise the pod's namespace would replace the topic's in the label `namespace`.
honorLabels: true
{{- if .Values.podMonitor.token.name }}
authorization:
  credentials: {{ toJson .Values.podMonitor.token }}
{{- end }}
{{- if .Values.tls.secretName }}
tlsConfig:
  # Prometheus connects to the pod's address, which the certificate does not have.
  serverName: {{ include "folio.host" . }}
  {{- if .Values.tls.caKey }}
  ca:
    secret: {{ dict "name" .Values.tls.secretName "key" .Values.tls.caKey | toJson }}
  {{- end }}
{{- end }}
{{- end -}}

{{- if .Values.podMonitor.enabled -}}
{{- $endpoint := include "folio.metricsEndpoint" . | fromYaml -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "folio.metadata" (dict "root" . "values" .Values.podMonitor) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "folio.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - {{ mergeOverwrite $endpoint (.Values.podMonitor.endpoint | default dict) | toJson }}
{{- end }}
