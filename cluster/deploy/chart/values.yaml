# See cluster/docs/production.md for the installation guide, and cluster/docs/runbooks.md.

# Required: the Quorate image in your registry, with its tag or digest.
image: ''
imagePullSecrets: []

# The number of pods. Changing it does not change the cluster's membership: follow the runbooks.
replicas: 3

# Whether `helm install` runs `kvctl cluster init`, which creates a new, empty cluster. It does so
# only if the namespace has no node's volume. Upgrades and `helm template` never run it.
# The default is true. Set it to false if a tool may repeat the install.
# Flux is such a tool, so where Flux runs, a first install fails until you set this value.
# init: true

# Whether keys with the same text in braces, such as user/{42}/cart, share their replicas.
# Recommended for new clusters. It cannot be changed after the installation.
keyGroups: false

# The number of cells that a new cluster starts with. Each needs three of the replicas. To add or
# remove a cell later, follow the runbooks.
cells: 1

# Each node's volume. These values cannot be changed after the installation.
storage:
  size: 10Gi
  # Empty selects the default StorageClass.
  className: ''

# A node's memory budget is half of its limit, up to 1.5 GiB. Set QUORATE_MEMORY in env for more.
# Change the memory request together with the limit, which it must not exceed.
resources:
  requests: { cpu: '1', memory: 1Gi }
  limits: { memory: 1Gi }

# Node settings, such as { name: QUORATE_LOG_LEVEL, value: debug }.
env: []
podAnnotations: {}

# How long a pod may wait until it is safe to stop. This should exceed the duration of a rebuild.
terminationGracePeriodSeconds: 600

zones:
  # The node label that identifies a failure domain.
  label: topology.kubernetes.io/zone
  # Whether the first three pods stay Pending rather than share a zone.
  required: true
  # The zones to use, at least three if they are required. Empty allows all.
  names: []

# These also apply to the gateway, backup, restore and test pods.
nodeSelector: {}
tolerations: []

# Fields for the securityContext of every pod. They override the defaults, and null removes one.
# By default, runAsUser, runAsGroup and fsGroup are 1000. An empty map removes these three, for
# platforms that assign the ids, such as OpenShift:
# podSecurityContext: {}

# Issue certificates with cert-manager, instead of using the Secrets from `kvctl cert secrets`.
certManager:
  enabled: false
  # The cluster name in the certificates. It cannot be changed after the installation.
  cluster: prod
  # An existing issuer, such as { kind: Issuer, name: vault }. Empty creates a CA in the namespace.
  issuerRef: {}
  # Applications and their roles, such as { shop: writer }. Each gets the Secret quorate-NAME.
  clients: {}

backup:
  enabled: false
  schedule: 0 3 * * *
  timeZone: Etc/UTC
  # Make every 7th backup a full one, and keep 4 full backups with their increments.
  fullEvery: 7
  keep: 4
  # The folder on the volume and on the remote. A re-created cluster needs a new one.
  folder: first
  storage:
    size: 50Gi
    className: ''
  # For each container of the backup, restore and test pods.
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 1Gi }
  upload:
    # An rclone destination, such as s3:my-bucket/quorate. Empty disables the upload.
    # It needs backup.enabled or restore.download.
    remote: ''
    # The Secret that contains rclone.conf.
    secretName: rclone
    # For a restore, the image also needs a shell and the tools of BusyBox.
    image: rclone/rclone:1.73.3

# Set these only with `helm template --show-only templates/restore.yaml`.
restore:
  # The backup.folder to restore from, or . for the top of the volume.
  folder: ''
  # Download the needed chain from backup.upload.remote, instead of reading the backup volume.
  download: false
  # Options for `kvctl restore`, such as ['--prefix=user/', --replace].
  args: []

# HTTP gateways behind the Service quorate-gateway, on port 7100.
gateway:
  enabled: false
  replicas: 2
  # The Secret that contains NAME.pem and NAME.tokens for each client.
  clientsSecret: gateway-clients
  # Set one of these: a Secret of type kubernetes.io/tls, or plain HTTP behind a proxy that provides HTTPS.
  tlsSecret: ''
  behindTlsProxy: false
  # The timeout of each request to the cluster.
  timeoutSeconds: 5
  # How long a terminating pod keeps serving. This should exceed the time that your balancer takes to notice.
  stopDelaySeconds: 10
  # Further options for `kvctl gateway`, such as [--idle-timeout=11m]. An option that the chart
  # sets itself, such as --timeout, must not be repeated here.
  args: []
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 1Gi }
  podAnnotations: {}

# Resources for the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The rules cover all namespaces, so one release per Prometheus is enough.
  prometheusRule: false
  # The labels by which your Prometheus selects both.
  labels: {}

networkPolicy:
  enabled: false
  # NetworkPolicy peers outside the namespace that may reach the gRPC port, the gateways and the metrics ports.
  clients: []
  gatewayClients: []
  metrics:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
