{{- $name := include "drave.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := int .Values.replicasBefore }}
{{- if $running }}{{ $before = int $running.spec.replicas }}{{ end }}
{{- $admin := include "drave.adminProtocol" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- /* Any later rollback to this revision can be a scale-down, so that hook always exists. */}}
{{- $jobs := dict "pre-rollback" "rollback" }}
{{- if gt $before (int .Values.replicas) }}{{ $_ := set $jobs "pre-upgrade" "fewer-brokers" }}{{ end }}
{{- range $hook, $job := $jobs }}
{{- with $ }}
---
# Refuses a scale-down unless the brokers that it removes are drained.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  labels: {{- include "drave.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    # A failed Job remains for an hour, with the reason in its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: drave-fewer-brokers
    spec:
      restartPolicy: Never
      securityContext: {{- include "drave.podSecurity" . | nindent 8 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: drave
          image: {{ include "drave.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "drave.containerSecurity" . | nindent 12 }}
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
            limits:
              memory: 256Mi
          command: [/bin/sh, -ec]
          args:
            - |
              {{- if $admin }}
              {{- .Files.Get "files/admin-profile.sh" | trim | nindent 14 }}
              {{- end }}
              {{- .Files.Get "files/check-drained.sh" | trim | nindent 14 }}
          env:
            - name: REPLICAS
              value: {{ int .Values.replicas | quote }}
            {{- if eq $hook "pre-rollback" }}
            - name: SERVICE
              value: {{ $service }}
            - name: FIRST_REMOVED_SERVICE
              value: {{ $name }}-{{ int .Values.replicas }}.{{ .Release.Namespace }}.svc
            {{- end }}
            {{- include "drave.commandEnv" (dict "root" . "host" $service) | nindent 12 }}
      {{- if $admin }}
          volumeMounts:
            - name: keys
              mountPath: /etc/drave/keys
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: keys
          secret: {{- include "drave.secret" .Values.brokerSecret | nindent 12 }}
            # Not the private keys of the brokers.
            items:
              - {key: admin.password, path: admin.password}
              - {key: ca.pem, path: ca.pem}
        - name: tmp
          emptyDir: {}
      {{- else if .Values.clientSecret }}
          volumeMounts:
            - name: client
              mountPath: /etc/drave/client
      volumes:
        - name: client
          secret: {{- include "drave.secret" .Values.clientSecret | nindent 12 }}
      {{- end }}
{{- end }}
{{- end }}
