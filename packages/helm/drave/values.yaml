# Number of brokers. A broker's id is the ordinal of its pod, starting at 0. Drain the brokers with
# the highest ids before you lower this value: see "Scaling down" in docs/KUBERNETES.md.
replicas: 3

image:
  repository: drave
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The persistent volume of each broker. Cannot be changed in an existing release.
storage:
  size: 100Gi
  # Defaults to the cluster's default StorageClass.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# Broker settings in node.toml format; see docs/CONFIGURATION.md. The chart sets ids, addresses and
# the data directory. A change triggers a rolling restart. Passwords are refused: pass them in `env`.
config: |
  log.retention.hours = 168

# Maintenance mode: a pod that starts stays idle, and offers `drave recover` as /tmp/recover. Running
# brokers continue until their pods are deleted. See "Recovery" in docs/KUBERNETES.md.
maintenance: false

# Security protocol of the internal listener: PLAINTEXT, SSL, SASL_SSL or SASL_PLAINTEXT.
protocol: PLAINTEXT
# Name of a Secret with ca.pem and broker-0.pem, broker-1.pem, … as `drave cert` creates them, and
# with admin.password if a listener uses SASL. It also enables mTLS between brokers. Required if a
# listener uses TLS or SASL.
brokerSecret: ""
# Name of a Secret with client.properties, mounted at /etc/drave/client. The drave commands in the
# pods and the scale-down check authenticate with it. Required unless `protocol` is PLAINTEXT.
clientSecret: ""
# Applies if only the external listener uses SASL, so that internal clients are ANONYMOUS. Adds a
# SASL listener on port 9095, on which the drave commands in the pods and the scale-down check
# authenticate as admin. Requires `brokerSecret`.
adminListener: true
# Scheme of the probes: HTTP or HTTPS. By default it follows the most secure listener. Set it if
# `env` changes the protocol of port 9644, or if one listener uses mTLS and one SASL_PLAINTEXT.
healthScheme: ""

# Serve the console on port 9644 although clients do not authenticate. It shows all records to
# anyone who can reach the port.
console: true
# DNS domain of the Kubernetes cluster, for the Service names that the console and the schema
# registry accept.
clusterDomain: cluster.local

# A ServiceMonitor, with which the Prometheus Operator scrapes each broker.
serviceMonitor:
  enabled: false
  # The labels by which Prometheus selects ServiceMonitors.
  labels: {}
  # Additional fields of the endpoint, such as `interval`, `params`, `basicAuth` and `tlsConfig`.
  endpoint: {}

# Serve the schema registry on port 8081, with the protocol of the most secure listener.
schemaRegistry:
  enabled: false

# Serve HTTP produce on port 8082, with the protocol of the most secure listener.
rest:
  enabled: false

# A listener for clients outside Kubernetes, with one Service per broker.
outside:
  enabled: false
  # Required. PLAINTEXT is refused unless the top-level `protocol` is PLAINTEXT too.
  protocol: ""
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # Advertised host; {id} is replaced by the broker id. With NodePort it defaults to the IP address
  # of the broker's node.
  host: ""
  port: 9094
  # With NodePort: the port of broker 0. Broker N uses this port plus N.
  firstNodePort: 30092
  # Annotations of each Service; {id} is replaced by the broker id. For example:
  #   external-dns.alpha.kubernetes.io/hostname: kafka-{id}.example.com
  annotations: {}

# Rack awareness: sets each broker's `rack` to a label of its node, and spreads the pods over the
# values of that label.
rack:
  enabled: false
  nodeLabel: topology.kubernetes.io/zone
  # Create a ClusterRole that lets the service account get nodes, and its ClusterRoleBinding.
  createClusterRole: true

# An existing ServiceAccount for the brokers and the scale-down check. By default the pods use the
# namespace's default account; with `rack.enabled` the chart creates one for the brokers.
serviceAccountName: ""

# IP families of all Services, for example PreferDualStack and [IPv6, IPv4]. By default they follow
# the Kubernetes cluster, so an IPv6-only cluster needs neither value.
ipFamilyPolicy: ""
ipFamilies: []

# Number of brokers before this upgrade. Tools that render the chart without access to the cluster
# must set it to get the scale-down check.
replicasBefore: 0

# Start a broker on a node with another broker only if no eligible node has fewer. With false, the
# scheduler only prefers that.
spreadOverNodes: true

# Warn in the notes of an upgrade if brokers share a node. Helm needs permission to list the pods of
# the namespace.
checkPlacement: true

# Additional volumes, mounts and environment variables of the broker pods.
volumes: []
volumeMounts: []
env: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
