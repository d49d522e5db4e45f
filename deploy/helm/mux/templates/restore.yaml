{{- if .Values.restore.enabled }}
{{- $name := include "mux.fullname" . }}
# The StatefulSet later adopts this PersistentVolumeClaim, because the name matches its claim template.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "mux.metadata" (list . (print "data-" $name "-0")) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "mux.claim" .Values.persistence | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mux.metadata" (list . (print $name "-restore")) | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "mux.podLabels" (list . "restore") | nindent 8 }}
    spec:
      {{- include "mux.podSpec" . | nindent 6 }}
      restartPolicy: Never
      # A seed command may need the replicas' identity.
      serviceAccountName: {{ include "mux.serviceAccount" . }}
      automountServiceAccountToken: {{ dig "automountToken" true (.Values.serviceAccount | default dict) }}
      {{- if or .Values.extraInitContainers (not .Values.restore.fromClaim) }}
      initContainers:
      {{- end }}
        {{- with .Values.extraInitContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not .Values.restore.fromClaim }}
        - name: fetch
          command: [restic]
          args: [restore, {{ .Values.restore.snapshot | quote }}, --target, /work]
          {{- include "mux.restic" . | nindent 10 }}
        {{- end }}
      containers:
        - name: restore
          image: {{ include "mux.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - restore
            - --new-cluster
            - --config=/etc/mux/config/{{ $name }}-0.identity.toml
            {{- if .Values.restore.voidOpen }}
            - --void-open
            {{- end }}
            {{- range $alias, $directory := .Values.restore.journals }}
            - {{ printf "--journal=%s=%s" $alias $directory | quote }}
            {{- end }}
            - /work/{{ ternary "work/mux.backup" "last.backup" (empty .Values.restore.fromClaim) }}
          env:
            {{- if .Values.restore.identitySecret }}
            - name: MUXD_BACKUP_IDENTITY
              value: /etc/mux/identity/identity.txt
            {{- end }}
            {{- include "mux.settings.env" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "mux.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/mux
            - name: work
              mountPath: /work
            - name: config
              mountPath: /etc/mux/config
              readOnly: true
            {{- if .Values.restore.identitySecret }}
            - name: identity
              mountPath: /etc/mux/identity
              readOnly: true
            {{- end }}
            {{- include "mux.replica.mounts" . | nindent 12 }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        {{- with .Values.restore.identitySecret }}
        - name: identity
          secret:
            secretName: {{ . | quote }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $name }}-0
        {{- if .Values.restore.fromClaim }}
        - name: work
          persistentVolumeClaim:
            claimName: {{ .Values.restore.fromClaim }}
        {{- else }}
        {{- include "mux.restic.volumes" . | nindent 8 }}
        {{- end }}
        {{- include "mux.replica.volumes" . | nindent 8 }}
{{- end }}
