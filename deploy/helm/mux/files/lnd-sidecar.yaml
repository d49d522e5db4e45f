# A patch for LND's StatefulSet or Deployment that adds `muxd proxy` to LND's pod:
#
#   kubectl create secret generic mux-proxy --from-file=proxy.toml --from-file=mux-proxy.macaroon
#   kubectl patch statefulset lnd --patch-file lnd-sidecar.yaml
#   kubectl patch service lnd --patch-file lnd-service.yaml
#
# Before you apply it, fill in your image, LND's user id and the name of LND's volume, or let the chart do so with its lndProxy
# values. In proxy.toml, refer to LND's files under /lnd and to the macaroon as /etc/mux-proxy/mux-proxy.macaroon. Sidecar
# containers require Kubernetes 1.29 or later.
spec:
  template:
    spec:
      initContainers:
        # Two equivalent proxies, which start before LND and stop after it. One is active and serves ports 10019 and 9102, and the
        # other is its standby. They need separate containers because an OOM kill or the exit of PID 1 terminates a whole
        # container.
        - name: mux-proxy
          restartPolicy: Always
          image: registry.example/mux:0.11.0
          args: [proxy, --config, /etc/mux-proxy/proxy.toml, --set, "metrics.listen=[::]:9102",
                 --standby, peer, --livez-listen, "[::]:9103"]
          env: &env
            - {name: STATE_DIRECTORY, value: /var/lib/mux-proxy}
          ports:
            - {name: mux, containerPort: 10019}
            - {name: mux-metrics, containerPort: 9102}
          # A standby cannot signal another container, so the kubelet ends a proxy that has been frozen for 10 s. That proxy
          # ignores SIGTERM, and its standby takes over only after SIGKILL.
          livenessProbe:
            httpGet: {path: /livez, port: 9103}
            initialDelaySeconds: 20
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
            terminationGracePeriodSeconds: 2
          resources: &resources
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext: &security
            # Must be LND's user id, because only that user can read LND's TLS key.
            runAsUser: 1000
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts: &mounts
            - {name: lnd, mountPath: /lnd, readOnly: true}
            - {name: mux-proxy, mountPath: /etc/mux-proxy, readOnly: true}
            # The receipt journal and the firewall's files. LND's user must be able to write here, which fsGroup ensures.
            - {name: lnd, subPath: mux-proxy, mountPath: /var/lib/mux-proxy}
        - name: mux-proxy-2
          restartPolicy: Always
          image: registry.example/mux:0.11.0
          args: [proxy, --config, /etc/mux-proxy/proxy.toml, --set, "metrics.listen=[::]:9102",
                 --standby, peer, --livez-listen, "[::]:9104"]
          env: *env
          livenessProbe:
            httpGet: {path: /livez, port: 9104}
            initialDelaySeconds: 20
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
            terminationGracePeriodSeconds: 2
          resources: *resources
          securityContext: *security
          volumeMounts: *mounts
      volumes:
        - name: mux-proxy
          secret: {secretName: mux-proxy}
