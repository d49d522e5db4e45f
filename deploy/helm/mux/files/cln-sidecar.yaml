# A patch for Core Lightning's StatefulSet that adds `muxd proxy` to its pod:
#
#   kubectl create secret generic mux-cln-proxy --from-file=proxy.toml
#   kubectl patch statefulset cln --patch-file cln-sidecar.yaml
#   kubectl patch service cln --patch-file lnd-service.yaml
#
# Before you apply it, fill in your image, lightningd's user id, and the names of its container and its persistent volume, or let
# the chart do so with its clnProxy values. docs/core-lightning.md has the other steps. Sidecar containers require Kubernetes 1.29
# or later.
spec:
  template:
    spec:
      containers:
        - name: lightningd
          volumeMounts:
            - {name: mux-socket, mountPath: /run/mux}
      initContainers:
        # An active proxy and its standby, as in lnd-sidecar.yaml.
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
            # Only lightningd's user and group may open the plugin's socket.
            runAsUser: 1000
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts: &mounts
            - {name: mux-socket, mountPath: /run/mux}
            - {name: mux-proxy, mountPath: /etc/mux-proxy, readOnly: true}
            # The proxy's credentials, its receipt journal and the firewall's files. It sees no other directory of this volume.
            - {name: cln, subPath: mux-proxy, mountPath: /var/lib/mux-proxy}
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
          secret: {secretName: mux-cln-proxy}
        - {name: mux-socket, emptyDir: {}}
