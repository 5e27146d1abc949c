# A node drain evicts one broker at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "drave.name" . }}
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "drave.selector" . | nindent 6 }}
