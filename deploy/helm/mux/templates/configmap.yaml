{{- $name := include "mux.fullname" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
data:
  # The next upgrade's hook compares this value with its own, to learn whether replicas will restart.
  revision: {{ include "mux.revision" . | quote }}
  # The replicas raise MuxBackupOld if a backup of this schedule is overdue.
  backup-schedule: {{ ternary .Values.backup.schedule "" .Values.backup.enabled | quote }}
  {{- if .Values.restore.enabled }}
  # Tells that hook that no replica runs.
  restoring: "true"
  {{- end }}
  {{- range $ordinal := until (int (include "mux.count" .)) }}
  {{- $of := dict "root" $ "ordinal" $ordinal }}
  {{ include "mux.pod" $of }}.identity.toml: |
    {{- include "mux.toml" (include "mux.identity.settings" $of | fromYaml) | nindent 4 }}
  {{- end }}
  # The hook of the next upgrade or rollback reads the members from this key, and skips its checks if the key is missing. A rollback
  # runs the hook that Helm stored with the target revision, so the name must not change.
  {{ $name }}-0.toml: |
    {{- include "mux.toml" (include "mux.identity.settings" (dict "root" . "ordinal" 0) | fromYaml) | nindent 4 }}
---
# The replicas add a key when their cluster is bootstrapped. Replicas with empty volumes then refuse to bootstrap it again.
# They also record the feature level here, for the hook that validates an image.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . (print $name "-bootstrap")) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
