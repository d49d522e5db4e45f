# A patch for LND's Service that adds the proxy's port. Every other port of the Service must have a name.
#
#   kubectl patch service lnd --patch-file lnd-service.yaml
spec:
  ports:
    - {name: mux, port: 10019, targetPort: 10019}
