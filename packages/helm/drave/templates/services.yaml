{{- $name := include "drave.name" . }}
# The bootstrap address.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  {{- include "drave.ipFamilies" $ }}
  selector: {{- include "drave.selector" . | nindent 4 }}
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    {{- include "drave.adminPort" . }}
    {{- include "drave.apiPorts" . }}
    - name: http
      port: 9644
      targetPort: http
---
# Lists all pods, ready or not.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{- include "drave.labels" . | nindent 4 }}
    app.kubernetes.io/component: brokers
spec:
  {{- include "drave.ipFamilies" $ }}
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
# A stable address. A replaced pod has a new IP address, and DNS caches keep the old one for 30 s.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}
  labels: {{- include "drave.labels" $ | nindent 4 }}
spec:
  {{- include "drave.ipFamilies" $ }}
  # Brokers must reach each other before any of them is ready.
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
    {{- include "drave.adminPort" $ }}
    {{- include "drave.apiPorts" $ }}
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
  {{- include "drave.ipFamilies" $ }}
  type: {{ $.Values.outside.type }}
  # Avoids an extra hop through another node.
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
