# `muxd proxy` in LND's own pod, as a patch of the StatefulSet or Deployment that runs LND:
#
#   kubectl create secret generic mux-proxy --from-file=proxy.toml --from-file=mux-proxy.macaroon
#   kubectl patch statefulset lnd --patch-file lnd-sidecar.yaml
#
# Put your image, LND's user and the name of its volume in place, or let the chart do it (lndProxy in its values). In proxy.toml
# LND's files are then below /lnd, and the macaroon is /etc/mux-proxy/mux-proxy.macaroon. Needs Kubernetes 1.29, which knows
# sidecars.
spec:
  template:
    spec:
      initContainers:
        # Two equal proxies, which start before LND and stop after it. Either one is active and serves ports 10019 and 9102; the other
        # is its standby. They need separate containers because an OOM kill or the death of PID 1 ends a whole container.
        - name: mux-proxy
          restartPolicy: Always
          image: registry.example/mux:0.7.0
          args: [proxy, --config, /etc/mux-proxy/proxy.toml, --set, "metrics.listen=0.0.0.0:9102",
                 --standby, peer, --livez-listen, "0.0.0.0:9103"]
          ports:
            - {name: mux, containerPort: 10019}
            - {name: mux-metrics, containerPort: 9102}
          livenessProbe:
            httpGet: {path: /livez, port: 9103}
          resources: &resources
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext: &security
            # LND's: nobody else may read its key.
            runAsUser: 1000
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts: &mounts
            - {name: lnd, mountPath: /lnd, readOnly: true}
            - {name: mux-proxy, mountPath: /etc/mux-proxy, readOnly: true}
        - name: mux-proxy-2
          restartPolicy: Always
          image: registry.example/mux:0.7.0
          args: [proxy, --config, /etc/mux-proxy/proxy.toml, --set, "metrics.listen=0.0.0.0:9102",
                 --standby, peer, --livez-listen, "0.0.0.0:9104"]
          livenessProbe:
            httpGet: {path: /livez, port: 9104}
          resources: *resources
          securityContext: *security
          volumeMounts: *mounts
      volumes:
        - name: mux-proxy
          secret: {secretName: mux-proxy}
