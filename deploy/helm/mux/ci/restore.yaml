# Restores a new cluster from the backups of another release.
image: {repository: registry.example/mux}
cluster: {name: mux-2, network: mainnet, existingSecret: mux-cluster, replicaIds: [11, 12, 13]}
backup: {persistence: {existingClaim: mux-backups}}
service: {name: mux}
restore: {enabled: true, identitySecret: mux-identity}
