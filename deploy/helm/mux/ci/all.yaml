# Enables every optional feature.
image: {repository: registry.example/mux, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
imagePullSecrets: [{name: registry}]
replicas: 5
commonLabels: {example.com/owner: payments}
serviceAccount: {name: payments, annotations: {example.com/role: mux}}
podSecurityContext: {supplementalGroups: [1000]}
security: {operatorSecret: mux-operator, clientCertificateSecret: mux-clients}
jobs: {resources: {requests: {cpu: 50m, memory: 64Mi}}}
cluster:
  network: mainnet
  existingSecret: mux-cluster
  replicaIds: [1, 9, 3]
  zones: [zone-a, zone-b, zone-c, zone-a, zone-b]
frontNodes:
  - alias: alice
    pubkey: "020000000000000000000000000000000000000000000000000000000000000001"
    existingSecret: lnd-alice
    payingSecret: lnd-alice-paying
    endpoints: ["alice-1.example:10009", "https://alice-2.example:10010/"]
    zone: zone-a
    feeBaseMsat: 1000
    feePpm: 100
    cltvDelta: 100
  - alias: Bob.2
    pubkey: "030000000000000000000000000000000000000000000000000000000000000002"
    existingSecret: lnd-bob
    endpoints: [bob.example]
config:
  security: {admin_token: false, revoked_root_keys: [0]}
  links: {rescue: true, rescue_margin_blocks: 22}
  telemetry: {otlp: {endpoint: "http://collector.monitoring:4317", sample_ratio: 0.05}}
certManager:
  enabled: true
  issuerRef: {name: mux, kind: Issuer}
  authorities: mux-authorities
  dnsNames: [mux.example]
service: {name: payments, type: LoadBalancer, annotations: {example.com/internal: "true"}}
console:
  ingress: {enabled: true, host: mux.example, className: nginx, tlsSecret: mux-console, annotations: {example.com/internal: "true"}}
persistence: {storageClass: fast}
scheduling:
  zoneSpread: ScheduleAnyway
  nodeSelector: {kubernetes.io/arch: amd64}
  tolerations: [{key: payments, operator: Exists}]
  priorityClassName: payments
podAnnotations: {example.com/team: payments}
podLabels: {team: payments}
networkPolicy:
  apiFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}]
  metricsFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
clnProxy: {enabled: true, runAsUser: 1002, container: cln, volume: cln-data}
lndProxy:
  enabled: true
  runAsUser: 1001
  volume: lnd-data
  sending: {enabled: true, paymentMaxSat: 1000000, dayMaxSat: 25000000}
monitoring:
  podMonitor: true
  rules: true
  dashboards: true
  labels: {release: prometheus}
  runbookUrl: "https://wiki.example/mux/"
  minReceivableSat: 25000000
backup: {enabled: true, repository: "s3:https://s3.example/mux", existingSecret: s3, recipients: [age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq]}
