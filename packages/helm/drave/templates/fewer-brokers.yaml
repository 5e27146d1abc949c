{{- $name := include "drave.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := int .Values.replicasBefore }}
{{- if $running }}{{ $before = int $running.spec.replicas }}{{ end }}
# Refuses fewer brokers until those that go are drained. Any later rollback to this revision may be to fewer.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-fewer-brokers
  labels: {{- include "drave.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if gt $before (int .Values.replicas) }},pre-upgrade{{ end }}
    # One that failed stays for an hour, with its reason in the log.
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
              if ! status=$(drave cluster status --timeout 15 --output json); then
                # A cluster that does not answer can be rolled back if no pod goes by that.
                getent hosts {{ $name }}-{{ .Values.replicas }}.{{ $name }}-brokers.{{ .Release.Namespace }}.svc >/dev/null || exit 0
                echo "the cluster does not say whether the brokers that would go are drained"
                exit 1
              fi
              echo "$status" | awk -v first={{ .Values.replicas }} '
                /": \[$/ { list = $1 }
                list ~ /voters/ && /^ *[0-9]+,?$/ { if ($1 + 0 < first) stay++; else go++ }
                /"id":/ { id = $2 + 0 }
                /"replicas":/ && $2 + 0 > 0 { needed[id] = 1 }
                # One of them is the metadata, which every broker has; others are those of consumer groups.
                /"groups":/ && $2 + 0 > 1 { needed[id] = 1 }
                END {
                  for (id in needed) if (id + 0 >= first) {
                    print "broker " id " is still in use: drave cluster drain " id
                    failed = 1
                  }
                  if (!failed && go && go >= stay) {
                    print "no majority of the voters would stay: drave cluster remove-voter"
                    failed = 1
                  }
                  exit failed
                }'
          env:
            - name: DRAVE_BOOTSTRAP
              value: {{ $name }}.{{ .Release.Namespace }}.svc:9092
            {{- with .Values.clientSecret }}
            - name: DRAVE_COMMAND_CONFIG
              value: /etc/drave/client/client.properties
          volumeMounts:
            - name: client
              mountPath: /etc/drave/client
      volumes:
        - name: client
          secret: {{- include "drave.secret" . | nindent 12 }}
            {{- end }}
