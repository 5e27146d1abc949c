{{/* Refuses incomplete listeners, and ports that are weaker than the chosen protocol. */}}
{{- define "drave.checkListeners" -}}
{{- $outside := .Values.outside }}
{{- $isSecured := ne .Values.protocol "PLAINTEXT" }}
{{- if and $outside.enabled (not $outside.host) (ne $outside.type "NodePort") }}
{{- fail "outside.host is missing: set the host that brokers advertise to external clients, such as kafka-{id}.example.com" }}
{{- end }}
{{- if and $outside.enabled (not $outside.protocol) }}
{{- fail "outside.protocol is missing: set SASL_SSL, or PLAINTEXT to give full access to every client that reaches the external listener" }}
{{- end }}
{{- /* With `--reuse-values`, PLAINTEXT can be the default of the installed chart. */}}
{{- if and $outside.enabled $isSecured (eq (upper (toString $outside.protocol)) "PLAINTEXT") }}
{{- fail (printf "outside.protocol is PLAINTEXT, although protocol is %s: set outside.protocol=%[1]s" .Values.protocol) }}
{{- end }}
{{- if and $isSecured (not .Values.clientSecret) }}
{{- fail "clientSecret is missing: the scale-down check and the drave commands in the pods need it to connect to a secured listener" }}
{{- end }}
{{- $settings := printf "%s\n%s" .Values.config (toYaml .Values.env) }}
{{- $choosesForPeers := regexMatch `(?im)^[^#\n]*(peer[._-]ssl|security[._-]inter[._-]broker[._-]protocol)` $settings }}
{{- if and (include "drave.protocols" . | regexMatch "SSL|SASL") (not .Values.brokerSecret) (not $choosesForPeers) }}
{{- fail "brokerSecret is missing: without it, any pod could join as a broker and receive the records in plaintext. See `TLS and SASL` in docs/KUBERNETES.md" }}
{{- end }}
{{- end }}

{{/*
Refuses passwords in `config`, which becomes a ConfigMap and an annotation of the pods. A config
provider's placeholder is no password. The messages never contain a value.
*/}}
{{- define "drave.checkConfig" -}}
{{- $remedy := "which everyone who can read pods would see. Put it into a Secret, and pass it in `env`: see `Passwords` in docs/KUBERNETES.md" }}
{{- $config := regexReplaceAll `(?m)^\s*#.*$` .Values.config "" }}
{{- $pattern := `(?i)[\w.-]*(password|passphrase|secret|\bkey|_key|jaas[._-]config)["']?\s*=\s*["']*(\$\{)?` }}
{{- range regexFindAll $pattern $config -1 }}
{{- if not (hasSuffix "${" .) }}
{{- fail (printf "config has a value for %s, %s" (regexFind `^[\w.-]+` .) $remedy) }}
{{- end }}
{{- end }}
{{- if regexMatch `://[^\s/"':@$]*:[^\s/"'@$]+@` $config }}
{{- fail (printf "config has a URL with a password, %s" $remedy) }}
{{- end }}
{{- end }}
