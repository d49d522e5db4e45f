{{- if .Values.restore.enabled }}
{{- $name := include "mux.fullname" . }}
# The StatefulSet later adopts this PersistentVolumeClaim, because the name matches its claim template.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "mux.claim" .Values.persistence | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "mux.labels" . | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "mux.selector" . | nindent 8 }}
        app.kubernetes.io/component: restore
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- include "mux.podSecurity" . | nindent 8 }}
      {{- if not .Values.restore.fromClaim }}
      initContainers:
        - name: fetch
          command: [restic]
          args: [restore, {{ .Values.restore.snapshot | quote }}, --target, /work]
          {{- include "mux.restic" . | nindent 10 }}
      {{- end }}
      containers:
        - name: restore
          image: {{ include "mux.image" . }}
          args:
            - restore
            - --new-cluster
            - --config=/etc/mux/config/{{ $name }}-0.toml
            {{- if .Values.restore.voidOpen }}
            - --void-open
            {{- end }}
            - /work/{{ ternary "work/mux.backup" "last.backup" (empty .Values.restore.fromClaim) }}
          securityContext:
            {{- include "mux.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/mux
            - name: work
              mountPath: /work
            {{- include "mux.replica.mounts" . | nindent 12 }}
      volumes:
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
