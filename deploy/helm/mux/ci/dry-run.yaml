# A running cluster with backups and the template for drills.
image: {repository: registry.example/mux}
cluster: {network: mainnet, existingSecret: mux-cluster}
backup: {enabled: true}
restore: {dryRun: true, replayUntil: backup}
