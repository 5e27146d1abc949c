{{- define "drave.name" -}}
{{- if contains "drave" .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}{{ else }}{{ printf "%s-drave" .Release.Name | trunc 40 | trimSuffix "-" }}{{ end }}
{{- end }}

{{/* Selectors are immutable, so they contain no version. */}}
{{- define "drave.selector" -}}
app.kubernetes.io/name: drave
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "drave.labels" -}}
{{ include "drave.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "drave.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The protocols of the listeners that the user has chosen, separated by a space. */}}
{{- define "drave.protocols" -}}
{{ .Values.protocol }}{{ if .Values.outside.enabled }} {{ .Values.outside.protocol }}{{ end }}
{{- end }}

{{/*
The protocol of port 9644: that in `config`, or else that of the most secure listener. It is empty
if the broker's default applies, which is right without TLS, and for SSL beside SASL_PLAINTEXT
depends on `ssl.client.auth`.
*/}}
{{- define "drave.httpProtocol" -}}
{{- $all := include "drave.protocols" . }}
{{- $line := regexFind `(?m)^[\s"']*http[._-]security[._-]protocol["']?\s*=\s*["']\w+` .Values.config }}
{{- if $line }}{{ regexFind `\w+$` $line | upper }}
{{- else if contains "SASL_SSL" $all }}SASL_SSL
{{- else if and (contains "SSL" $all) (not (contains "SASL" $all)) }}SSL
{{- end }}
{{- end }}

{{/* The scheme of port 9644: HTTP or HTTPS. */}}
{{- define "drave.httpScheme" -}}
{{- .Values.healthScheme | default (ternary "HTTPS" "HTTP" (include "drave.httpProtocol" . | contains "SSL")) }}
{{- end }}

{{- define "drave.podSecurity" -}}
runAsNonRoot: true
runAsUser: 1000
runAsGroup: 1000
fsGroup: 1000
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- define "drave.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* A broker refuses world-readable keys. */}}
{{- define "drave.secret" -}}
secretName: {{ . }}
defaultMode: 0440
{{- end }}

{{/*
`helm upgrade --reuse-values` does not apply the defaults of a newer chart, so templates must accept
that a value is absent.
*/}}
{{- define "drave.rackLabel" -}}
{{- $rack := .Values.rack | default dict }}
{{- if $rack.enabled }}{{ $rack.nodeLabel | default "topology.kubernetes.io/zone" }}{{ end }}
{{- end }}

{{- define "drave.hasRest" -}}
{{- if (.Values.rest | default dict).enabled }}true{{ end }}
{{- end }}

{{- define "drave.hasRegistry" -}}
{{- if (.Values.schemaRegistry | default dict).enabled }}true{{ end }}
{{- end }}

{{- define "drave.serviceAccount" -}}
{{- if .Values.serviceAccountName }}{{ .Values.serviceAccountName }}
{{- else if include "drave.rackLabel" . }}{{ include "drave.name" . }}
{{- end }}
{{- end }}

{{/*
The protocol of the admin listener; empty if there is none. SASL on any listener enables the
authorizer on all of them, and a client of an internal listener without SASL has no permissions.
*/}}
{{- define "drave.adminProtocol" -}}
{{- $outside := .Values.outside }}
{{- $onlyOutside := and $outside.enabled (hasPrefix "SASL_" $outside.protocol) (not (hasPrefix "SASL_" .Values.protocol)) }}
{{- if and $onlyOutside .Values.brokerSecret (ne (toString .Values.adminListener) "false") }}
{{- ternary "SASL_SSL" "SASL_PLAINTEXT" (include "drave.protocols" . | contains "SSL") }}
{{- end }}
{{- end }}

{{/* Variables that connect drave commands to `.host`. `.root` is the chart's context. */}}
{{- define "drave.commandEnv" -}}
{{- $admin := include "drave.adminProtocol" .root -}}
- name: DRAVE_BOOTSTRAP
  value: {{ .host }}:{{ if $admin }}9095{{ else }}9092{{ end }}
{{- if $admin }}
- name: DRAVE_PROFILE
  value: /tmp/admin.toml
- name: ADMIN_PROTOCOL
  value: {{ $admin }}
- name: KEYS
  value: /etc/drave/keys
{{- else if .root.Values.clientSecret }}
- name: DRAVE_COMMAND_CONFIG
  value: /etc/drave/client/client.properties
{{- end }}
{{- end }}

{{/* Fields that the specs of all Services share. */}}
{{- define "drave.ipFamilies" -}}
{{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
{{- end }}
{{- with .Values.ipFamilies }}
  ipFamilies: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "drave.adminPort" -}}
{{- if include "drave.adminProtocol" . }}
    - name: admin
      port: 9095
      targetPort: admin
{{- end }}
{{- end }}

{{- define "drave.apiPorts" -}}
{{- if include "drave.hasRegistry" . }}
    - name: registry
      port: 8081
      targetPort: registry
{{- end }}
{{- if include "drave.hasRest" . }}
    - name: rest
      port: 8082
      targetPort: rest
{{- end }}
{{- end }}
