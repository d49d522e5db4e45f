{{- $name := include "mux.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "mux.labels" . | nindent 4 }}
spec:
  replicas: {{ ternary 0 .Values.replicas .Values.restore.enabled }}
  serviceName: {{ $name }}-replicas
  selector:
    matchLabels:
      {{- include "mux.selector" . | nindent 6 }}
      app.kubernetes.io/component: replica
  # Pods must start in parallel, because no replica becomes ready without a quorum, both at bootstrap and after an outage.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: {{ .Values.updatePartition }}
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        {{- include "mux.selector" . | nindent 8 }}
        app.kubernetes.io/component: replica
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: muxd
        # The checksum excludes the member list, so that scaling does not restart the existing replicas.
        checksum/config: {{ printf "%s%s%s" (include "mux.config" .) (toJson .Values.config) (toJson .Values.frontNodes) | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      # Retry a lost DNS query after 1 s instead of the default 5 s, because replicas resolve each other's names during a
      # failover.
      dnsConfig:
        options:
          - name: timeout
            value: "1"
          - name: attempts
            value: "3"
      securityContext:
        {{- include "mux.podSecurity" . | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.scheduling.zoneSpread }}
          labelSelector:
            matchLabels:
              {{- include "mux.selector" . | nindent 14 }}
              app.kubernetes.io/component: replica
      {{- if .Values.scheduling.hostAntiAffinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "mux.selector" . | nindent 18 }}
                  app.kubernetes.io/component: replica
      {{- end }}
      {{- with .Values.scheduling.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.scheduling.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.scheduling.priorityClassName }}
      priorityClassName: {{ . }}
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
              value: /etc/mux/config/$(POD_NAME).toml
            # Lets `kubectl exec {{ $name }}-0 -- muxcli status` work without connection flags.
            - name: MUXCLI_CONFIG
              value: /etc/mux/config/$(POD_NAME).toml
            {{- if .Values.certManager.enabled }}
            - name: MUXCLI_TLS_CERT
              value: {{ include "mux.authorities" . }}
            {{- end }}
          ports:
            - name: raft
              containerPort: 7401
            - name: api
              containerPort: 10009
            - name: metrics
              containerPort: 9101
          securityContext:
            {{- include "mux.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          # The startup and liveness probes do not depend on other replicas, so a network outage does not restart all pods.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            failureThreshold: 60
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
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              # Give clients time to switch to other replicas. SIGTERM then starts the same graceful shutdown as `muxcli drain`.
              sleep:
                seconds: 3
          volumeMounts:
            - name: data
              mountPath: /var/lib/mux
            {{- include "mux.replica.mounts" . | nindent 12 }}
      volumes:
        {{- include "mux.replica.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        {{- include "mux.claim" .Values.persistence | nindent 8 }}
