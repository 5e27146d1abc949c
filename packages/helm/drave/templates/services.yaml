{{- $name := include "drave.name" . }}
# Where clients begin.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  selector: {{- include "drave.selector" . | nindent 4 }}
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: http
      port: 9644
      targetPort: http
---
# Names the pods that there are, ready or not.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "drave.selector" . | nindent 4 }}
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: http
      port: 9644
      targetPort: http
{{- range $id := until (int .Values.replicas) }}
---
# An address that stays. A pod gets another one at each restart, and caches of DNS would tell the old one for half a minute.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}
  labels: {{- include "drave.labels" $ | nindent 4 }}
spec:
  # Brokers have to reach each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "drave.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: peers
      port: 9093
      targetPort: peers
{{- if $.Values.outside.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-outside-{{ $id }}
  labels: {{- include "drave.labels" $ | nindent 4 }}
  {{- with $.Values.outside.annotations }}
  annotations: {{- toYaml . | replace "{id}" (toString $id) | nindent 4 }}
  {{- end }}
spec:
  type: {{ $.Values.outside.type }}
  # Otherwise the last node that a client passes would forward it to another one.
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector:
    {{- include "drave.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: outside
      port: {{ $.Values.outside.port }}
      targetPort: outside
      {{- if eq $.Values.outside.type "NodePort" }}
      nodePort: {{ add $.Values.outside.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
