{{- /* The pod template of the replicas. It must not depend on `replicas`, so that scaling restarts no pod. */}}
{{- define "mux.replica" -}}
{{- $name := include "mux.fullname" . }}
{{- $token := .Values.serviceAccount.automountToken -}}
metadata:
  labels:
    {{- include "mux.podLabels" (list . "replica") | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: muxd
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "mux.podSpec" . | nindent 2 }}
  serviceAccountName: {{ include "mux.serviceAccount" . }}
  automountServiceAccountToken: {{ $token }}
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  # Retry a lost DNS query after 1 s instead of the default 5 s, because replicas resolve each other's names during a
  # failover.
  dnsConfig:
    options:
      - name: timeout
        value: "1"
      - name: attempts
        value: "3"
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ .Values.scheduling.zoneSpread }}
      # Ignore the nodes of a lost zone, which would otherwise keep replacement pods Pending.
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels:
          {{- include "mux.selector" . | nindent 10 }}
          app.kubernetes.io/component: replica
  affinity:
    podAntiAffinity:
      # Also spread the first three pods, which remain after a scale-down. This cannot be a second spread constraint, because
      # Helm 3 cannot patch two constraints with the same topologyKey.
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: topology.kubernetes.io/zone
            labelSelector:
              matchLabels:
                {{- include "mux.selector" . | nindent 16 }}
                app.kubernetes.io/component: replica
              matchExpressions:
                - key: apps.kubernetes.io/pod-index
                  operator: In
                  values: ["0", "1", "2"]
      {{- if .Values.scheduling.hostAntiAffinity }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "mux.selector" . | nindent 14 }}
              app.kubernetes.io/component: replica
      {{- end }}
  {{- with .Values.extraInitContainers }}
  initContainers:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: muxd
      image: {{ include "mux.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args: [run]
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: MUXD_CONFIG
          value: /etc/mux/config/$(POD_NAME).identity.toml
        # Lets `kubectl exec {{ $name }}-0 -- muxcli status` work without connection flags.
        - name: MUXCLI_CONFIG
          value: /etc/mux/config/$(POD_NAME).identity.toml
        {{- if .Values.certManager.enabled }}
        - name: MUXCLI_TLS_CERT
          value: {{ include "mux.authorities" . }}
        {{- end }}
        {{- if .Values.security.operatorSecret }}
        - name: MUXCLI_MACAROON
          value: /etc/mux/operator/operator.macaroon
        {{- end }}
        {{- if .Values.security.clientCertificateSecret }}
        - name: MUXCLI_TLS_CLIENT_CERT
          value: /etc/mux/client-certificate/tls.crt
        - name: MUXCLI_TLS_CLIENT_KEY
          value: /etc/mux/client-certificate/tls.key
        {{- end }}
        - name: MUXD_WAIT_FOR_SPARE
          value: "true"
        - name: MUXD_BACKUP_SCHEDULE_FILE
          value: /etc/mux/config/backup-schedule
        {{- include "mux.hold.env" . | nindent 8 }}
        - name: MUXD_BOOTSTRAP_RECORDS
          value: /etc/mux/bootstrap
        {{- if $token }}
        - name: MUXD_KUBERNETES_STATEFULSET
          value: {{ $name }}
        {{- if eq .Values.scheduling.zoneSpread "DoNotSchedule" }}
        - name: MUXD_KUBERNETES_NEEDS_ZONES
          value: "true"
        {{- end }}
        {{- end }}
        # networkPolicy.metricsFrom decides who reads the metrics, unless config.metrics.allow is set.
        - name: MUXD_METRICS_BEHIND_POLICY
          value: "true"
        {{- include "mux.settings.env" . | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - name: raft
          containerPort: 7401
        - name: api
          containerPort: 10009
        - name: metrics
          containerPort: 9101
      securityContext:
        {{- include "mux.containerSecurity" . | nindent 8 }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      # The startup and liveness probes do not depend on other replicas, so a network outage does not restart all pods.
      startupProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 1
        failureThreshold: 120
      livenessProbe:
        httpGet:
          path: /livez
          port: metrics
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet:
          path: /readyz
          port: metrics
        periodSeconds: 1
        timeoutSeconds: 2
        failureThreshold: 3
      lifecycle:
        preStop:
          # Give clients time to switch to other replicas. SIGTERM then starts the same graceful shutdown as `muxcli drain`.
          sleep:
            seconds: 3
      volumeMounts:
        - name: data
          mountPath: /var/lib/mux
        - name: config
          mountPath: /etc/mux/config
          readOnly: true
        - name: bootstrap
          mountPath: /etc/mux/bootstrap
          readOnly: true
        {{- if .Values.security.operatorSecret }}
        - name: operator
          mountPath: /etc/mux/operator
          readOnly: true
        {{- end }}
        {{- include "mux.replica.mounts" . | nindent 8 }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap:
        name: {{ $name }}
    - name: bootstrap
      configMap:
        name: {{ $name }}-bootstrap
        optional: true
    {{- with .Values.security.operatorSecret }}
    - name: operator
      secret:
        secretName: {{ . | quote }}
        defaultMode: 0440
    {{- end }}
    {{- include "mux.replica.volumes" . | nindent 4 }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{- /* Changes whenever an upgrade would restart replicas. */}}
{{- define "mux.revision" -}}
{{ print (include "mux.replica" . | fromYaml | toJson) .Values.updatePartition | sha256sum | trunc 16 }}
{{- end }}
