# Brokers. Their ids are those of the pods, from 0. Before there are fewer, the last ones have to be emptied:
# see "Fewer brokers" in docs/KUBERNETES.md.
replicas: 3

image:
  repository: drave
  # The chart's appVersion unless set.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

storage:
  size: 100Gi
  # The cluster's default unless set.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# Settings as in node.toml, for all brokers. Addresses and ids are the chart's.
config: |
  log.retention.hours = 168

# What clients speak: PLAINTEXT, SSL, SASL_SSL or SASL_PLAINTEXT.
protocol: PLAINTEXT
# A secret with ca.pem and broker-0.pem, broker-1.pem, … as `drave cert` makes them, and admin.password where clients log in.
# With it brokers speak TLS with each other, too.
brokerSecret: ""
# A secret with client.properties, for drave's commands in the pods; needed unless `protocol` is PLAINTEXT. Its files are in /etc/drave/client.
clientSecret: ""
# What /health speaks, HTTP or HTTPS. Unless set it follows `protocol`; set HTTPS where clients need certificates.
healthScheme: ""

# Whether there is a console on port 9644 although nobody logs in. It shows what any client can read.
console: true

# A listener for clients outside of Kubernetes, with a service for each broker.
outside:
  enabled: false
  protocol: PLAINTEXT
  # LoadBalancer or NodePort
  type: LoadBalancer
  # What clients are told to connect to; {id} is the broker's. With NodePort it can be empty: the address of the broker's node.
  host: ""
  port: 9094
  # With NodePort: the port of broker 0. Broker 1 has the next one, and so on.
  firstNodePort: 30092
  # Of each service; {id} is the broker's, as in external-dns.alpha.kubernetes.io/hostname: kafka-{id}.example.com
  annotations: {}

# For tools that render the chart without a cluster: how many brokers there are before an upgrade to fewer.
replicasBefore: 0

# More for the brokers' pods.
volumes: []
volumeMounts: []
env: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
