{{- if not .Values.serviceAccount.existingName -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "folio.metadata" (dict "root" . "values" .Values.serviceAccount) | nindent 2 }}
{{- end }}
