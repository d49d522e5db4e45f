{{- $claim := and (hasPrefix "/" .Values.backup.repository) (not .Values.backup.persistence.existingClaim) }}
{{- if .Values.backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "mux.fullname" . }}-backup
  labels:
    {{- include "mux.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  # Suspended during a restore, when there is no cluster to back up and the restore Job needs the backup volume.
  suspend: {{ .Values.restore.enabled }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3000
      template:
        metadata:
          labels:
            {{- include "mux.selector" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            {{- include "mux.podSecurity" . | nindent 12 }}
          initContainers:
            - name: save
              image: {{ include "mux.image" . }}
              command: [muxcli]
              args: [--timeout=10min, backup, save, /work/mux.backup]
              env:
                {{- include "mux.client.env" . | nindent 16 }}
              securityContext:
                {{- include "mux.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - name: work
                  mountPath: /work
                {{- include "mux.client.mounts" . | nindent 16 }}
            # `restic unlock` removes only stale locks, left by processes that have exited.
            - name: store
              command: [sh, -ec]
              args:
                - |
                  restic cat config >/dev/null || restic init
                  restic unlock
                  restic backup --host "$CLUSTER" /work/mux.backup
                  restic forget --host "$CLUSTER" --prune {{ join " " .Values.backup.keep }}
                  restic restore latest --host "$CLUSTER" --target /work/restored
              {{- include "mux.restic" . | nindent 14 }}
          containers:
            # Verifies the whole backup that the previous container downloaded from the repository.
            - name: check
              image: {{ include "mux.image" . }}
              command: [muxcli]
              args: [backup, inspect, /work/restored/work/mux.backup]
              securityContext:
                {{- include "mux.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - name: work
                  mountPath: /work
          volumes:
            {{- include "mux.restic.volumes" . | nindent 12 }}
            {{- include "mux.client.volumes" . | nindent 12 }}
{{- if $claim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "mux.fullname" . }}-backups
  labels:
    {{- include "mux.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "mux.claim" .Values.backup.persistence | nindent 2 }}
{{- end }}
{{- end }}
