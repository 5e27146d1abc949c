{{- /* `--reuse-values` omits the values that an earlier chart did not have. */}}
{{- $monitor := .Values.serviceMonitor | default dict }}
{{- if $monitor.enabled }}
{{- /* The alerts need a job for each cluster, with "drave" in its name. */}}
{{- $job := dict "action" "replace" "targetLabel" "job" "replacement" (printf "%s/%s" .Release.Namespace (include "drave.name" .)) }}
{{- $endpoint := merge (deepCopy ($monitor.endpoint | default dict)) (dict "port" "http" "scheme" (include "drave.httpScheme" . | lower)) }}
{{- $_ := set $endpoint "relabelings" (prepend ($endpoint.relabelings | default list) $job) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "drave.name" . }}
  labels: {{- include "drave.labels" . | nindent 4 }}
    {{- with $monitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # Only the headless Service matches, so each broker is scraped once.
  selector:
    matchLabels: {{- include "drave.selector" . | nindent 6 }}
      app.kubernetes.io/component: brokers
  endpoints: {{- list $endpoint | toYaml | nindent 4 }}
{{- end }}
