# Restores a new cluster from the volume of the only surviving replica.
image: {repository: registry.example/mux}
cluster: {name: mux-2, network: mainnet, existingSecret: mux-cluster, replicaIds: [11]}
restore: {enabled: true, fromClaim: data-mux-0, voidOpen: true, replayUntil: "2026-03-31T12:00:00Z"}
