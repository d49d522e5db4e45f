{{- $name := include "mux.fullname" . }}
{{- $claim := and (hasPrefix "/" .Values.backup.repository) (not .Values.backup.persistence.existingClaim) }}
{{- define "mux.backup.client" -}}
{{ include "mux.job.muxd" . }}
command: [muxcli]
env:
  {{- include "mux.client.env" . | nindent 2 }}
  - name: MUXCLI_BACKUP_RECEIPT
    value: /work/mux.receipt
volumeMounts:
  - name: work
    mountPath: /work
  {{- include "mux.client.mounts" . | nindent 2 }}
{{- end }}

{{- define "mux.backup.bind" -}}
metadata:
  labels:
    {{- include "mux.podLabels" (list . "backup-volume") | nindent 4 }}
spec:
  {{- include "mux.job.podSpec" . | nindent 2 }}
  containers:
    - name: bind
      {{- include "mux.job.muxd" . | nindent 6 }}
      args: [--version]
      volumeMounts:
        - name: backups
          mountPath: /backups
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ include "mux.fullname" . }}-backups
{{- end }}

{{- /* Holds the retained backups, a new one, and one that restic repacks, at 900 bytes per invoice. */}}
{{- define "mux.backup.size" -}}
{{- $existing := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print (include "mux.fullname" .) "-backups") }}
{{- $count := 2 }}
{{- range .Values.backup.keep }}
{{- $count = add $count (regexFind "=[0-9]+$" . | trimPrefix "=" | atoi) }}
{{- end }}
{{- $bytes := mul $count (int64 .Values.backup.persistence.invoices) 900 }}
{{- dig "spec" "resources" "requests" "storage" (printf "%dGi" (max 20 (add1 (div $bytes 1073741824)))) $existing }}
{{- end }}

{{- if .Values.backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "mux.metadata" (list . (print $name "-backup")) | nindent 2 }}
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
            {{- include "mux.podLabels" (list . "backup") | nindent 12 }}
        spec:
          {{- include "mux.job.podSpec" . | nindent 10 }}
          initContainers:
            - name: save
              args:
                - --timeout=10min
                - backup
                - save
                - /work/mux.backup
                {{- range .Values.backup.recipients }}
                - --recipient={{ . }}
                {{- end }}
              {{- include "mux.backup.client" . | nindent 14 }}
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
            # Verifies the backup that the previous container downloaded from the repository, and only then reports it as stored.
            - name: check
              args: [backup, inspect, /work/restored/work/mux.backup]
              {{- include "mux.backup.client" . | nindent 14 }}
          volumes:
            {{- include "mux.restic.volumes" . | nindent 12 }}
            {{- include "mux.client.volumes" . | nindent 12 }}
{{- if $claim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "mux.metadata" (list . (print $name "-backups")) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- $size := .Values.backup.persistence.size | default (include "mux.backup.size" .) }}
  {{- include "mux.claim" (dict "size" $size "storageClass" .Values.backup.persistence.storageClass) | nindent 2 }}
---
# Mounts the claim once. With a WaitForFirstConsumer storage class, the claim would otherwise stay Pending until the first backup,
# and `helm install --wait` would time out. A Job is immutable, so its name changes with its pod.
{{- $pod := include "mux.backup.bind" . }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mux.metadata" (list . (print $name "-bind-" (sha256sum $pod | trunc 6))) | nindent 2 }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
