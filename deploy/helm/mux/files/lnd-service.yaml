# A patch that adds the proxy's port to the Service through which the replicas reach LND's pod. That Service must not be public,
# and its other ports must have names. For other Services, and for LND's leader election, see docs/proxy.md.
#
#   kubectl patch service lnd --patch-file lnd-service.yaml
spec:
  # A pod is not ready while one of its proxies restarts, although LND and the other proxy still serve.
  publishNotReadyAddresses: true
  ports:
    - {name: mux, port: 10019, targetPort: 10019}
