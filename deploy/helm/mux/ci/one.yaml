# The smallest possible installation, such as for a demo.
image: {repository: registry.example/mux}
replicas: 1
cluster: {network: regtest, existingSecret: mux-cluster}
scheduling: {hostAntiAffinity: false}
networkPolicy: {enabled: false}
backup: {enabled: true}
