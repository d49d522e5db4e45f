# Restores a new cluster from the volume of the only surviving replica.
image: {repository: registry.example/mux}
cluster: {name: mux-2, network: mainnet, existingSecret: mux-cluster, replicaIds: [11]}
restore: {enabled: true, fromClaim: data-mux-0, voidOpen: false}
