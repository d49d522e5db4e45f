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
  {{- $identity := include "mux.identity.settings" $of }}
  {{ include "mux.pod" $of }}.identity.toml: |
    {{- include "mux.toml" (fromYaml $identity) | nindent 4 }}
  # The complete configuration, for pods that chart 0.1.0 started and that restart before they are upgraded.
  {{ include "mux.pod" $of }}.toml: |
    {{- $shared := omit (include "mux.settings" $ | fromYaml) "security" }}
    {{- include "mux.toml" (mergeOverwrite (fromYaml $identity) $shared) | nindent 4 }}
  {{- end }}
---
# The replicas add a key when their cluster is bootstrapped. Replicas with empty volumes then refuse to bootstrap it again.
# From level 14 on, they also record the feature level here, for the hook that validates an image.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . (print $name "-bootstrap")) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
