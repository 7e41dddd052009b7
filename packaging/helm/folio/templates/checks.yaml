{{- /* Renders nothing. Refuses the combinations of values for which the schema could give no clear error. */}}
{{- $auth := .Values.auth }}
{{- $cluster := .Values.cluster }}
{{- $external := .Values.externalService }}
{{- $monitor := .Values.podMonitor }}
{{- $settings := .Values.settings | default dict }}
{{- $settingNames := keys $settings (.Values.secretSettings | default dict) }}

{{- if not .Values.image.repository }}
  {{- fail "set image.repository; no image is published, so build packaging/Dockerfile and push it to your registry" }}
{{- end }}

{{- /* A StatefulSet adds 11 characters to its name in a label, which can have 63. */}}
{{- if not (include "folio.name" . | regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$") }}
  {{- fail "set fullnameOverride to at most 52 lowercase letters, digits and hyphens, starting with a letter" }}
{{- end }}

{{- $hasKey := or $auth.tokenSecretKey.name $auth.tokenPublicKey.name }}
{{- $hasProvider := or $hasKey (has "authenticationProviders" $settingNames) }}
{{- if not (or $hasProvider $auth.allowUnauthenticated) }}
  {{- fail (print "set auth.tokenSecretKey.name, auth.tokenPublicKey.name or settings.authenticationProviders; "
    "or set auth.allowUnauthenticated to let every pod read and delete all messages") }}
{{- end }}
{{- if and $hasProvider $auth.allowUnauthenticated }}
  {{- fail "auth.allowUnauthenticated cannot be combined with a token key or authenticationProviders" }}
{{- end }}
{{- if and $auth.tokenSecretKey.name $auth.tokenPublicKey.name }}
  {{- fail "set only one of auth.tokenSecretKey.name and auth.tokenPublicKey.name" }}
{{- end }}

{{- if and $external.enabled $auth.allowUnauthenticated (not $external.allowUnauthenticated) }}
  {{- fail "externalService needs authentication, or externalService.allowUnauthenticated" }}
{{- end }}

{{- if $cluster.enabled }}
  {{- if not (and $cluster.storageUrl $cluster.etcdEndpoints) }}
    {{- fail "a cluster needs cluster.storageUrl and cluster.etcdEndpoints" }}
  {{- end }}
  {{- if or .Values.persistence.existingClaim .Values.persistence.storageClass }}
    {{- fail "a cluster has no volumes; remove the values under persistence" }}
  {{- end }}
  {{- if le (int .Values.terminationGracePeriodSeconds) (int $cluster.shutdownDelaySeconds) }}
    {{- fail "terminationGracePeriodSeconds must exceed cluster.shutdownDelaySeconds, which counts towards it" }}
  {{- end }}
{{- else if or $cluster.storageUrl $cluster.etcdEndpoints $cluster.credentialsSecretName }}
  {{- fail "set cluster.enabled, or remove the other values under cluster" }}
{{- end }}

{{- if and .Values.persistence.existingClaim .Values.persistence.storageClass }}
  {{- fail "persistence.storageClass cannot apply to persistence.existingClaim" }}
{{- end }}
{{- if and .Values.serviceAccount.existingName .Values.serviceAccount.annotations }}
  {{- fail "serviceAccount.annotations cannot apply to serviceAccount.existingName" }}
{{- end }}
{{- range $name, $_ := include "folio.selector" . | fromYaml }}
  {{- if hasKey ($.Values.podLabels | default dict) $name }}
    {{- fail (printf "podLabels must not have %s, which selects the pods" $name) }}
  {{- end }}
{{- end }}

{{- /* The server ignores the case of a variable's name, so two spellings would compete. */}}
{{- $managed := include "folio.managedSettings" . | fromYaml }}
{{- $defaults := include "folio.defaultSettings" . | fromYaml }}
{{- $seen := list }}
{{- range $name := $settingNames }}
  {{- if has (lower $name) $seen }}
    {{- fail (printf "%s must appear only once in settings and secretSettings" $name) }}
  {{- end }}
  {{- $seen = append $seen (lower $name) }}
  {{- range keys $managed $defaults }}
    {{- if and (eq (lower .) (lower $name)) (ne . $name) }}
      {{- fail (printf "the setting %s must be spelt %s" $name .) }}
    {{- end }}
  {{- end }}
  {{- if hasKey $managed $name }}
    {{- fail (printf "the chart manages the setting %s; use the values under auth, tls and cluster" $name) }}
  {{- end }}
{{- end }}

{{- /* Helm reads the numbers of a file as floats, which are exact below 2^53. */}}
{{- range $name, $value := $settings }}
  {{- if and (kindIs "float64" $value) (or (ge $value 9007199254740992.0) (le $value -9007199254740992.0)) }}
    {{- fail (printf "put settings.%s in quotes, because Helm rounds a number of this size" $name) }}
  {{- end }}
{{- end }}

{{- if $monitor.enabled }}
  {{- $endpoint := $monitor.endpoint | default dict }}
  {{- $hasCertificate := dig "tlsConfig" "cert" "" $endpoint }}
  {{- $hasHeader := or $monitor.token.name $endpoint.authorization $endpoint.basicAuth $endpoint.oauth2 }}
  {{- $isOpen := or $auth.allowUnauthenticated (toString $settings.authenticateMetricsEndpoint | lower | eq "false") }}
  {{- if not (or $isOpen $hasHeader $hasCertificate) }}
    {{- fail "set podMonitor.token.name to a Secret with a superuser's token, because /metrics needs credentials" }}
  {{- end }}
  {{- if and (include "folio.requiresClientCertificate" .) (not $hasCertificate) }}
    {{- fail "with tlsRequireTrustedClientCertOnConnect, set cert and keySecret in podMonitor.endpoint.tlsConfig" }}
  {{- end }}
{{- else if .Values.prometheusRule.enabled }}
  {{- fail "prometheusRule needs podMonitor.enabled, because the alerts select its job" }}
{{- end }}

{{- /* Kubernetes would refuse the new StatefulSet too, but only after the Services had lost their pods. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "folio.name" .) }}
  {{- if ne (get .spec.selector.matchLabels "app.kubernetes.io/component" | eq "broker") $cluster.enabled }}
    {{- fail "cluster.enabled cannot change, because the messages would stay behind; install a new release" }}
  {{- end }}
{{- end }}
