{{- $name := include "mux.fullname" . }}
{{- /* `lookup` finds nothing under `helm template`. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Refuse a rolling upgrade from below feature level 14, because the new replicas would exit or take no new invoices. */}}
{{- if dig "spec" "replicas" 0 $live }}
{{- if regexMatch "-0\\.[0-9]\\.[0-9]" (dig "metadata" "labels" "helm.sh/chart" "" $live) }}
{{- fail (printf "a release older than 0.10.0 cannot be upgraded while its replicas run: stop them with `kubectl delete statefulset %s --cascade=foreground`, which keeps the volumes, and upgrade again. First read \"Upgrade an older release\" in the chart's README" $name) }}
{{- end }}
{{- range (first $live.spec.template.spec.containers).env }}
{{- if and (eq .name "MUXD_FEATURE_LEVEL_HOLD") .value (lt (int .value) 14) }}
{{- fail (printf "the running replicas hold feature level %s. With the chart and image of 0.10.0, remove featureLevelHold or set it to 14, and wait until `muxcli status` shows level 14. Then upgrade" .value) }}
{{- end }}
{{- end }}
{{- end }}
{{- /*
Refuse to start a rollout during another one, because Kubernetes would restart the last pod while an earlier pod is restarting. A
rollout that is stuck at the last pod may be replaced.
*/}}
{{- $former := dig "metadata" "annotations" "mux/revision" "" $live }}
{{- if and $former (ne $former (include "mux.revision" .)) (not .Values.rollout.allowWithoutSpare) }}
{{- $pending := sub $live.spec.replicas (dig "spec" "updateStrategy" "rollingUpdate" "partition" 0 $live) }}
{{- $last := lookup "v1" "Pod" .Release.Namespace (printf "%s-%d" $name (sub $live.spec.replicas 1)) }}
{{- $updated := int (dig "status" "updatedReplicas" 0 $live) }}
{{- range dig "status" "conditions" list $last }}
{{- if and (eq .type "Ready") (eq .status "True") (gt $updated 0) (lt $updated (int $pending)) }}
{{- fail (printf "a rollout is in progress, so a replica cannot be spared: wait for `kubectl rollout status statefulset/%s`, or set rollout.allowWithoutSpare=true" $name) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
  annotations:
    mux/revision: {{ include "mux.revision" . | quote }}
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
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    {{- include "mux.replica" . | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        {{- include "mux.claim" .Values.persistence | nindent 8 }}
