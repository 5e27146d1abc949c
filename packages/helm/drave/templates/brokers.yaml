{{- $name := include "drave.name" . }}
{{- $outside := .Values.outside }}
{{- include "drave.checkListeners" . }}
{{- include "drave.checkConfig" . }}
{{- $all := include "drave.protocols" . }}
{{- $healthScheme := include "drave.httpScheme" . }}
{{- $admin := include "drave.adminProtocol" . }}
{{- $rackLabel := include "drave.rackLabel" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "drave.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.replicas }}
  # The initial voters form the cluster together: none is ready before all are up.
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
        # Each pod mounts its own copy, so it keeps its settings until the rolling restart replaces it.
        {{- dict "drave/config" .Values.config | toYaml | nindent 8 }}
        kubectl.kubernetes.io/default-container: drave
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      securityContext: {{- include "drave.podSecurity" . | nindent 8 }}
      {{- with include "drave.serviceAccount" . }}
      serviceAccountName: {{ . }}
      {{- end }}
      automountServiceAccountToken: false
      # Service variables can look like settings.
      enableServiceLinks: false
      # A broker transfers its leaderships before it exits.
      terminationGracePeriodSeconds: 65
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" $rackLabel | compact | uniq }}
        - maxSkew: 1
          topologyKey: {{ . }}
          {{- if and (eq . "kubernetes.io/hostname") (ne (toString $.Values.spreadOverNodes) "false") }}
          whenUnsatisfiable: DoNotSchedule
          # A node that accepts no broker, such as a control plane node, does not count as empty.
          nodeTaintsPolicy: Honor
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{- include "drave.selector" $ | nindent 14 }}
        {{- end }}
      {{- if $rackLabel }}
      initContainers:
        - name: rack
          image: {{ include "drave.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "drave.containerSecurity" . | nindent 12 }}
          command: [/bin/sh, -ec]
          args:
            - |
              {{- .Files.Get "files/find-rack.sh" | trim | nindent 14 }}
          env:
            - name: LABEL
              value: {{ $rackLabel }}
            - name: NODE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ $rackLabel }}']
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: tmp
              mountPath: /tmp
            - name: rack-api
              mountPath: /var/run/drave/api
      {{- end }}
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
              # The initial voters form the cluster, and later brokers join through them.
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
              case $host in \[*) ;; *:*) host=[$host] ;; esac
              {{- if eq $outside.type "NodePort" }}
              port=$(({{ $outside.firstNodePort }} + id))
              {{- else }}
              port={{ $outside.port }}
              {{- end }}
              advertised=$advertised,OUTSIDE://$host:$port
              protocols=$protocols,OUTSIDE:{{ $outside.protocol }}
              {{- end }}
              {{- if $admin }}
              listeners=$listeners,ADMIN://:9095
              advertised=$advertised,ADMIN://$(broker "$id"):9095
              protocols=$protocols,ADMIN:{{ $admin }}
              {{- .Files.Get "files/admin-profile.sh" | trim | nindent 14 }}
              {{- end }}
              {{- if $rackLabel }}
              DRAVE_RACK=$(cat /tmp/rack)
              export DRAVE_RACK
              {{- end }}
              {{- /* The variable would override a list in `config`. */}}
              {{- if not (regexMatch `(?m)^[^#\n]*hosts["']?\s*=` .Values.config) }}
              for service in {{ $name }} "$POD"; do
                for domain in "" ".$NAMESPACE" ".$NAMESPACE.svc" ".$NAMESPACE.svc.{{ .Values.clusterDomain | default "cluster.local" }}"; do
                  export DRAVE_CONSOLE_HOSTS="${DRAVE_CONSOLE_HOSTS:+$DRAVE_CONSOLE_HOSTS,}$service$domain"
                done
              done
              {{- end }}
              # [::] accepts IPv4 connections too, but cannot be bound on a node without IPv6.
              case $POD_IPS in *:*) any="[::]" ;; *) any=0.0.0.0 ;; esac
              {{- if include "drave.hasRegistry" . }}
              export DRAVE_SCHEMA_REGISTRY_LISTEN="$any:8081"
              {{- end }}
              {{- if include "drave.hasRest" . }}
              export DRAVE_REST_LISTEN="$any:8082"
              {{- end }}
              {{- with include "drave.httpProtocol" . }}
              export DRAVE_HTTP_SECURITY_PROTOCOL="${DRAVE_HTTP_SECURITY_PROTOCOL:-{{ . }}}"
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
              set -- --config /etc/drave/settings/node.toml --node-id "$id" --peers "${peers%,}" \
                --peer-listen "$any:9093" --http-listen "$any:9644" --data /var/lib/drave/data \
                --listeners "$listeners" --advertised-listeners "$advertised" --listener-security-protocol-map "$protocols"
              {{- .Files.Get "files/maintenance.sh" | trim | nindent 14 }}
              drave server --in-container "$@" &
              # The pod outlives the broker by 5 s, so that clients that reconnect at once are refused. Without the
              # pod their connection attempts would hang, even after the broker is a leader again.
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
            - name: POD_IPS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIPs
            # For commands in the pod. The broker's certificate contains this name.
            {{- include "drave.commandEnv" (dict "root" . "host" "$(POD).$(NAMESPACE).svc") | nindent 12 }}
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
            {{- if $admin }}
            - name: admin
              containerPort: 9095
            {{- end }}
            {{- if include "drave.hasRegistry" . }}
            - name: registry
              containerPort: 8081
            {{- end }}
            {{- if include "drave.hasRest" . }}
            - name: rest
              containerPort: 8082
            {{- end }}
            - name: http
              containerPort: 9644
          # The pod is not ready until its replicas have caught up, which holds back rolling restarts and
          # evictions. /health needs no authentication. Unlike httpGet, curl puts the reasons into the events.
          startupProbe:
            exec:
              command:
                - curl
                - --silent
                - --show-error
                - --fail-with-body
                - --insecure
                - --noproxy
                - "*"
                - --max-time
                - "20"
                - {{ lower $healthScheme }}://127.0.0.1:9644/health?in-sync
            periodSeconds: 3
            timeoutSeconds: 30
            # A restart would not help. This also keeps the liveness probe away from an idle pod.
            failureThreshold: 1000000
          readinessProbe:
            httpGet:
              path: /health
              port: http
              scheme: {{ $healthScheme }}
            periodSeconds: 5
            timeoutSeconds: 5
          # Not /health: a restart does not help a broker that waits for other brokers.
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
          projected:
            sources:
              - configMap:
                  name: {{ $name }}
                  items:
                    - {key: first-brokers, path: first-brokers}
              - configMap:
                  name: {{ $name }}
                  optional: true
                  items:
                    - {key: maintenance, path: maintenance}
              - downwardAPI:
                  items:
                    - path: node.toml
                      fieldRef:
                        fieldPath: metadata.annotations['drave/config']
        - name: tmp
          emptyDir: {}
        {{- if $rackLabel }}
        # Only the init container mounts the token.
        - name: rack-api
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  expirationSeconds: 600
              - configMap:
                  name: kube-root-ca.crt
        {{- end }}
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
