apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "drave.name" . }}
  labels: {{- include "drave.labels" . | nindent 4 }}
data:
  # The number of initial voters. In the pod template, it would restart a single broker on a scale-up.
  first-brokers: {{ min 3 (int .Values.replicas) | quote }}
  {{- if eq (toString .Values.maintenance) "true" }}
  # In the pod template, it would start a rolling update. That stops the last broker even if it is
  # healthy, and then waits for that pod to be ready, which a broker without a quorum never is.
  maintenance: "true"
  {{- end }}
