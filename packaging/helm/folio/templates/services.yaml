{{- $ports := include "folio.ports" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "folio.metadata" (dict "root" . "values" .Values.service) | nindent 2 }}
spec:
  selector:
    {{- include "folio.selector" . | nindent 4 }}
  ports:
    - {{ include "folio.servicePort" $ports.binary }}
    - {{ include "folio.servicePort" $ports.http }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "folio.metadata" (dict "root" . "suffix" "-headless") | nindent 2 }}
spec:
  clusterIP: None
  {{- /* A broker owns topics before its first probe, and while it terminates. */}}
  publishNotReadyAddresses: true
  selector:
    {{- include "folio.selector" . | nindent 4 }}
  ports:
    - {{ include "folio.servicePort" $ports.binary }}
    - {{ include "folio.servicePort" $ports.http }}
{{- $external := .Values.externalService }}
{{- if $external.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "folio.metadata" (dict "root" . "suffix" "-external" "values" $external) | nindent 2 }}
spec:
  type: {{ $external.type }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ toJson . }}
  {{- end }}
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "folio.selector" . | nindent 4 }}
  ports:
    - {{ include "folio.servicePort" $ports.binary }}
    {{- if $external.exposeHttp }}
    - {{ include "folio.servicePort" $ports.http }}
    {{- end }}
{{- end }}
