apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "drave.name" . }}
  labels: {{- include "drave.labels" . | nindent 4 }}
data:
  # How many form the cluster. In the pods' template it would restart a single broker when others come.
  first-brokers: {{ min 3 (int .Values.replicas) | quote }}
  node.toml: |
    {{- .Values.config | nindent 4 }}
