{{- $name := include "drave.name" . }}
{{- $outside := .Values.outside }}
{{- if and $outside.enabled (not $outside.host) (ne $outside.type "NodePort") }}
{{- fail "outside.host is missing: clients have to be told what to connect to, such as kafka-{id}.example.com" }}
{{- end }}
{{- if and (ne .Values.protocol "PLAINTEXT") (not .Values.clientSecret) }}
{{- fail "clientSecret is missing: without it the chart can't ask a secured cluster whether a broker has caught up" }}
{{- end }}
{{- $protocols := list .Values.protocol }}
{{- if $outside.enabled }}{{ $protocols = append $protocols $outside.protocol }}{{ end }}
{{- $all := join " " $protocols }}
{{- $httpHasTls := and (eq .Values.protocol "SASL_SSL") (hasPrefix "SASL_" (last $protocols)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.replicas }}
  # The first brokers form the cluster together: none is ready before the others are up.
  podManagementPolicy: Parallel
  # Time for clients to find a restarted broker before the next one stops.
  minReadySeconds: 20
  selector:
    matchLabels: {{- include "drave.selector" . | nindent 6 }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
  template:
    metadata:
      labels: {{- include "drave.selector" . | nindent 8 }}
      annotations:
        # A change of settings restarts the brokers, one after the other.
        drave/config: {{ sha256sum .Values.config }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      securityContext: {{- include "drave.podSecurity" . | nindent 8 }}
      automountServiceAccountToken: false
      # Variables for services can look like settings.
      enableServiceLinks: false
      # Leadership is handed over before a broker ends.
      terminationGracePeriodSeconds: 65
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "drave.selector" . | nindent 14 }}
      containers:
        - name: drave
          image: {{ include "drave.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "drave.containerSecurity" . | nindent 12 }}
          command: [/bin/sh, -ec]
          args:
            - |
              id=${POD##*-}
              broker() { echo "{{ $name }}-$1.$NAMESPACE.svc"; }
              # The first ones form the cluster; a later one finds it by them.
              first=$(cat /etc/drave/settings/first-brokers)
              peers=
              for other in $(seq 0 $((first - 1))); do
                peers=$peers$other@$(broker "$other"):9093,
              done
              [ "$id" -lt "$first" ] || peers=$peers$id@$(broker "$id"):9093
              listeners=INSIDE://:9092
              advertised=INSIDE://$(broker "$id"):9092
              protocols=INSIDE:{{ .Values.protocol }}
              {{- if $outside.enabled }}
              listeners=$listeners,OUTSIDE://:9094
              host=$(echo "$OUTSIDE_HOST" | sed "s/{id}/$id/g")
              {{- if eq $outside.type "NodePort" }}
              port=$(({{ $outside.firstNodePort }} + id))
              {{- else }}
              port={{ $outside.port }}
              {{- end }}
              advertised=$advertised,OUTSIDE://$host:$port
              protocols=$protocols,OUTSIDE:{{ $outside.protocol }}
              {{- end }}
              {{- if .Values.brokerSecret }}
              keys=/etc/drave/keys
              export DRAVE_PEER_SSL_KEYSTORE_LOCATION="$keys/broker-$id.pem" DRAVE_PEER_SSL_TRUSTSTORE_LOCATION="$keys/ca.pem"
              {{- if contains "SSL" $all }}
              export DRAVE_SSL_KEYSTORE_LOCATION="$keys/broker-$id.pem"
              {{- end }}
              {{- if contains "SASL" $all }}
              export DRAVE_SASL_ADMIN_PASSWORD_FILE="$keys/admin.password"
              {{- end }}
              {{- end }}
              drave server --in-container --config /etc/drave/settings/node.toml --node-id "$id" --peers "${peers%,}" \
                --peer-listen 0.0.0.0:9093 --http-listen 0.0.0.0:9644 --data /var/lib/drave/data \
                --listeners "$listeners" --advertised-listeners "$advertised" --listener-security-protocol-map "$protocols" &
              # The pod stays a little longer, and refuses the clients that try again at once. If it were gone they would get no
              # answer, and still wait for one when the broker leads again.
              trap 'kill $!; wait $!; sleep 5; exit' TERM
              wait $!
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # For commands in the pod: a name that the broker's certificate has.
            - name: DRAVE_BOOTSTRAP
              value: $(POD).$(NAMESPACE).svc:9092
            {{- if .Values.clientSecret }}
            - name: DRAVE_COMMAND_CONFIG
              value: /etc/drave/client/client.properties
            {{- end }}
            {{- if and .Values.console (not (contains "SASL" $all)) }}
            - name: DRAVE_CONSOLE_ENABLE
              value: "true"
            {{- end }}
            {{- if $outside.enabled }}
            - name: OUTSIDE_HOST
              {{- if $outside.host }}
              value: {{ $outside.host | quote }}
              {{- else }}
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
              {{- end }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: kafka
              containerPort: 9092
            - name: peers
              containerPort: 9093
            {{- if $outside.enabled }}
            - name: outside
              containerPort: 9094
            {{- end }}
            - name: http
              containerPort: 9644
          # As /health?in-sync, but `kubectl describe pod` shows what it says. Until this has passed once the pod is not ready, so that updates and evictions
          # leave the other brokers alone. Partitions without a leader don't count as behind.
          startupProbe:
            exec:
              command:
                - /bin/sh
                - -ec
                - |
                  drave cluster status --timeout 10 --output json | awk -v here="${POD##*-}" '
                    /"id":/ { id = $2 + 0 }
                    id == here && /"state": "up"/ { up = 1 }
                    id == here && /"behind":/ { behind = $2 + 0 }
                    END {
                      if (!up) print "broker " here " is not up in the cluster"
                      else if (behind) print "broker " here " catches up; replicas behind: " behind
                      exit !up || behind
                    }'
            periodSeconds: 3
            timeoutSeconds: 30
            # A restart would not help.
            failureThreshold: 1000000
          readinessProbe:
            httpGet:
              path: /health
              port: http
              scheme: {{ .Values.healthScheme | default (ternary "HTTPS" "HTTP" $httpHasTls) }}
            periodSeconds: 5
            timeoutSeconds: 5
          # Not /health: a broker that waits for the others would not get well by a restart.
          livenessProbe:
            tcpSocket:
              port: http
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/drave
            - name: settings
              mountPath: /etc/drave/settings
            - name: tmp
              mountPath: /tmp
            {{- if .Values.brokerSecret }}
            - name: keys
              mountPath: /etc/drave/keys
            {{- end }}
            {{- if .Values.clientSecret }}
            - name: client
              mountPath: /etc/drave/client
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: settings
          configMap:
            name: {{ $name }}
        - name: tmp
          emptyDir: {}
        {{- with .Values.brokerSecret }}
        - name: keys
          secret: {{- include "drave.secret" . | nindent 12 }}
        {{- end }}
        {{- with .Values.clientSecret }}
        - name: client
          secret: {{- include "drave.secret" . | nindent 12 }}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
