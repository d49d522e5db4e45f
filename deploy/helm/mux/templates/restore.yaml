{{- $name := include "mux.fullname" . }}
{{- /* The pod of a restore, or else of a dry run. */}}
{{- define "mux.restore.pod" -}}
{{- $name := include "mux.fullname" . }}
{{- $real := .Values.restore.enabled }}
{{- $backup := .Values.backup }}
{{- $hasRepository := or $backup.enabled $backup.persistence.existingClaim (not (hasPrefix "/" $backup.repository)) }}
{{- $fetches := and $hasRepository (not .Values.restore.fromClaim) (ne .Values.restore.snapshot "none") -}}
metadata:
  labels:
    {{- include "mux.podLabels" (list . "restore") | nindent 4 }}
spec:
  {{- include "mux.podSpec" . | nindent 2 }}
  restartPolicy: Never
  # A seed command may need the replicas' identity.
  serviceAccountName: {{ include "mux.serviceAccount" . }}
  automountServiceAccountToken: {{ .Values.serviceAccount.automountToken }}
  {{- if or .Values.extraInitContainers $fetches }}
  initContainers:
  {{- end }}
    {{- with .Values.extraInitContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if $fetches }}
    - name: fetch
      command: [restic]
      # A backup Job that was lost while it pruned the repository has left an exclusive lock.
      args: [restore, {{ .Values.restore.snapshot | quote }}, --target, /work, --no-lock]
      {{- include "mux.restic" . | nindent 6 }}
    {{- end }}
  containers:
    - name: restore
      image: {{ include "mux.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - restore
        - {{ ternary "--new-cluster" "--dry-run" $real }}
        - --unless-running
        - --config=/etc/mux/config/{{ $name }}-0.identity.toml
        {{- with .Values.restore.replayUntil }}
        - {{ ternary "--no-replay" (print "--replay-until=" .) (eq . "backup") | quote }}
        {{- end }}
        {{- if .Values.restore.voidOpen }}
        - --void-open
        {{- end }}
        {{- range $alias, $directory := .Values.restore.journals }}
        - {{ printf "--journal=%s=%s" $alias $directory | quote }}
        {{- end }}
        {{- if .Values.restore.fromClaim }}
        - /work/last.backup
        {{- else if $fetches }}
        - /work/work/mux.backup
        {{- end }}
      env:
        - name: TMPDIR
          value: {{ ternary "/work" "/var/lib/mux" $real }}
        {{- if .Values.restore.identitySecret }}
        - name: MUXD_BACKUP_IDENTITY
          value: /etc/mux/identity/identity.txt
        {{- end }}
        {{- include "mux.settings.env" . | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        {{- include "mux.containerSecurity" . | nindent 8 }}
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
        {{- include "mux.replica.mounts" . | nindent 8 }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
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
    {{- toYaml . | nindent 4 }}
    {{- end }}
    - name: data
      {{- if $real }}
      persistentVolumeClaim:
        claimName: data-{{ $name }}-0
      {{- else }}
      emptyDir: {}
      {{- end }}
    {{- if .Values.restore.fromClaim }}
    - name: work
      persistentVolumeClaim:
        claimName: {{ .Values.restore.fromClaim }}
    {{- else if $fetches }}
    {{- include "mux.restic.volumes" . | nindent 4 }}
    {{- else }}
    - name: work
      emptyDir: {}
    {{- end }}
    {{- include "mux.replica.volumes" . | nindent 4 }}
{{- end }}

{{- if and .Values.restore.enabled .Values.restore.dryRun }}
{{- fail "restore.enabled makes a real restore, which fences the old cluster: for a drill, set only restore.dryRun" }}
{{- else if .Values.restore.enabled }}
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
  # Such a restore is complete, but has gaps.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {containerName: restore, operator: In, values: [3]}
  template:
    {{- include "mux.restore.pod" . | nindent 4 }}
{{- else if .Values.restore.dryRun }}
# A template that never runs by itself: `kubectl create job NAME --from=cronjob/{{ $name }}-dry-run`.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "mux.metadata" (list . (print $name "-dry-run")) | nindent 2 }}
spec:
  schedule: "@monthly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- include "mux.restore.pod" . | nindent 8 }}
{{- end }}
