# Required are image.repository, cluster.existingSecret and cluster.network; frontNodes for payments to arrive.

image:
  # Where you pushed what deploy/image/Containerfile builds.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  # "sha256:...". Wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# 1, 3, 5 or 7. Replicas join and leave by themselves when you upgrade with another number. Never by `kubectl scale`.
replicas: 3

cluster:
  # The cluster's name, for ever: 1 to 32 lower-case letters, digits, '-'.
  name: mux
  # mainnet, testnet, testnet4, signet, regtest or simnet: that of the LND nodes.
  network: ""
  # Secret that `muxd init --kubernetes` prints: seed, macaroon and certificates.
  existingSecret: ""
  # Ids of the pods' replicas, in the pods' order, where they are not 1, 2, 3, ...: an id is never used again, so a pod that
  # lost its volume gets a new one.
  replicaIds: []
  # Zones of the pods, in the pods' order: an LND's stream is then held by a replica of its own zone, if possible.
  zones: []

# The LND nodes.
frontNodes: []
#  - alias: alice
#    pubkey: 02...                  # identity_pubkey of `lncli getinfo`
#    existingSecret: lnd-alice      # with the keys mux.macaroon and tls.cert
#    endpoints: [alice.example:10009]
#    zone: ""                       # as in cluster.zones
#    feeBaseMsat: 0
#    feePpm: 0
#    cltvDelta: 80

# Further keys of muxd.toml, by section: docs/configuration.md has all of them.
config: {}
#  links:
#    rescue: false
#  telemetry:
#    otlp:
#      endpoint: http://collector.monitoring:4317
#  lnurl:                          # docs/lnurl.md; the port is added to the service, for an ingress of the domain
#    domain: pay.example
#    listen: "0.0.0.0:9180"
#    names: [{name: shop}]

certManager:
  # Certificates of API and replicas from cert-manager, instead of those in cluster.existingSecret.
  enabled: false
  # A CA issuer (Issuer or ClusterIssuer) that issues for this cluster alone: whoever has a certificate of it is a replica.
  issuerRef: {}
  # ConfigMap whose ca.crt has all authorities that replicas believe, as trust-manager makes it: needed to exchange the authority.
  # Default: the one that issued the certificate.
  authorities: ""
  duration: 2160h
  # Further names that clients use for the API.
  dnsNames: []

service:
  type: ClusterIP
  annotations: {}

persistence:
  size: 10Gi
  # A class whose fsync is honest. Default: the cluster's default class.
  storageClass: ""

resources:
  requests:
    cpu: 250m
    memory: 512Mi
  # No limit for the processor: a throttled replica misses heartbeats.
  limits:
    memory: 512Mi

scheduling:
  # DoNotSchedule: zones differ by one replica at most, or a replica waits. With two zones one of them has two of three.
  # ScheduleAnyway: where nodes have no label topology.kubernetes.io/zone.
  zoneSpread: DoNotSchedule
  # true: never two replicas on one node.
  hostAntiAffinity: true
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Pods with an ordinal below this one keep their version in an upgrade.
updatePartition: 0
# From the request to end to the end: streams and leadership are handed over meanwhile.
terminationGracePeriodSeconds: 60

podAnnotations: {}
podLabels: {}

networkPolicy:
  enabled: true
  # Who may call the API and read the metrics: lists of NetworkPolicy peers. Empty: everybody in the namespace, and nobody else,
  # not even Prometheus.
  apiFrom: []
  metricsFrom: []
  # Ports of LND nodes that `muxcli front-node add` brings, beside 10009 and those of frontNodes.
  lndPorts: []
  # Ports of the receivers of webhooks, 443 as a rule: without it none is reached.
  webhookPorts: []
  # Who may ask for Lightning addresses, if config.lnurl is set: the ingress of their domain. Empty: everybody in the namespace.
  lnurlFrom: []

lndProxy:
  # Writes a patch that adds two `muxd proxy` containers (active and standby) with this release's image to the pod of an LND node:
  # docs/proxy.md. The release's notes say how to apply it.
  enabled: false
  # LND's user, and the volume of its pod that has its files.
  runAsUser: 1000
  volume: lnd

monitoring:
  # Needs the Prometheus operator.
  podMonitor: false
  rules: false
  # Grafana's dashboards, as a ConfigMap that its sidecar finds.
  dashboards: false
  # Labels by which your Prometheus selects monitors and rules.
  labels: {}
  runbookUrl: ""

backup:
  enabled: false
  schedule: "17 * * * *"
  # A path below /backups (a volume of its own) or any repository of restic, such as s3:https://s3.example/mux. What leaves the
  # pod is encrypted with a key that follows from the seed.
  repository: /backups/mux
  # Secret whose keys become environment variables of restic, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # What to keep, as flags of `restic forget`.
  keep: [--keep-hourly=48, --keep-daily=30, --keep-monthly=12]
  persistence:
    size: 20Gi
    storageClass: ""
    # A claim that is there already, such as that of the release to restore from.
    existingClaim: ""
  image: docker.io/restic/restic:0.18.1

restore:
  # Makes the volume of the first replica from a backup; no replica runs meanwhile. See the chart's README.
  enabled: false
  # Id of a backup, or the newest.
  snapshot: latest
  # Instead of a backup: the claim of the replica that is left when a majority is gone for good, in which `muxcli backup save
  # --without-quorum /var/lib/mux/last.backup` was done.
  fromClaim: ""
  # Cancels invoices that were open, as one that was paid after the backup could be paid again.
  voidOpen: true
