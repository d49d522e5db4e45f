# A patch for LND's Service that adds the proxy's port. Every other port of the Service must have a name.
#
#   kubectl patch service lnd --patch-file lnd-service.yaml
spec:
  # A pod is not ready while one of its proxies restarts, although LND and the other proxy still serve.
  publishNotReadyAddresses: true
  ports:
    - {name: mux, port: 10019, targetPort: 10019}
