{{- if not .Values.restore.enabled }}
{{- $name := include "mux.fullname" . }}
{{- $count := int (include "mux.count" .) }}
{{- $rollout := .Values.rollout }}
{{- /* `helm upgrade` replaces a hook's Job. `kubectl apply` cannot, because a Job is immutable, so it needs a new name. */}}
{{- $suffix := ternary "" (print "-" (randAlphaNum 5 | lower)) .Release.IsUpgrade }}
{{- if $rollout.checkConfig }}
# Validates the new configuration with the new image. If it is invalid, or the image does not support the cluster's feature
# level, the upgrade or rollback fails without changing anything.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mux.metadata" (list . (print $name "-check" $suffix)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes:
          operator: In
          values: [64]
  template:
    metadata:
      labels:
        {{- include "mux.podLabels" (list . "check") | nindent 8 }}
      annotations:
        # The ConfigMap still has its former content while the hook runs.
        mux/identity: |
          {{- include "mux.toml" (include "mux.identity.settings" (dict "root" . "ordinal" (sub $count 1)) | fromYaml) | nindent 10 }}
    spec:
      {{- include "mux.hook.podSpec" . | nindent 6 }}
      containers:
        - name: check
          {{- include "mux.job.muxd" . | nindent 10 }}
          args: [check-config, --config=/etc/mux/config/identity.toml]
          env:
            # A missing file is an error, unless the Secrets may not exist yet or this pod lacks the replicas' extra volumes.
            - name: MUXD_CHECK_BEFORE_DEPLOYMENT
              value: {{ or (not .Release.IsUpgrade) .Values.extraVolumeMounts (.Values.config.security).seed_command | empty | not | quote }}
            # Read when the pod starts, because a rollback does not render the chart. It is absent until a replica records it.
            - name: MUX__IMAGE_MUST_SUPPORT_FEATURE_LEVEL
              valueFrom:
                configMapKeyRef:
                  name: {{ $name }}-bootstrap
                  key: feature-level
                  optional: true
            {{- include "mux.hold.env" . | nindent 12 }}
            {{- include "mux.settings.env" . | nindent 12 }}
            {{- range .Values.extraEnv }}
            {{- if hasPrefix "MUX__" .name }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/mux/data
            - name: config
              mountPath: /etc/mux/config
              readOnly: true
            {{- include "mux.replica.mounts" . | nindent 12 }}
      volumes:
        - name: data
          emptyDir: {}
        - name: config
          downwardAPI:
            items:
              - path: identity.toml
                fieldRef:
                  fieldPath: metadata.annotations['mux/identity']
        {{- include "mux.optional" (include "mux.replica.volumes" .) | nindent 8 }}
{{- end }}
---
# Checks that the cluster keeps its quorum during the upgrade, and declares the desired members. New replicas then join
# automatically, and surplus replicas leave while their pods are still running. If this Job fails, the upgrade changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mux.metadata" (list . (print $name "-members" $suffix)) | nindent 2 }}
  annotations:
    # Argo CD runs this hook before every sync, including the first.
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  podFailurePolicy:
    rules:
      # These exit codes mean that the request was rejected, so a retry would fail too.
      - action: FailJob
        onExitCodes:
          operator: In
          values: [1, 2]
  template:
    metadata:
      labels:
        {{- include "mux.podLabels" (list . "members") | nindent 8 }}
    spec:
      {{- /* The token lets the hook learn whether a replica's pod is ready, if it reaches none. */}}
      {{- $token := .Values.serviceAccount.automountToken }}
      {{- $spec := include "mux.hook.podSpec" . | fromYaml }}
      {{- if $token }}
      {{- $_ := set $spec "serviceAccountName" (include "mux.hook.serviceAccount" .) }}
      {{- end }}
      {{- set $spec "automountServiceAccountToken" $token | toYaml | nindent 6 }}
      containers:
        - name: members
          {{- include "mux.job.muxd" . | nindent 10 }}
          command: [muxcli]
          args:
            - member
            - want
            - --former=/etc/mux/former/{{ $name }}-0.toml
            {{- range $ordinal := until $count }}
            - {{ (include "mux.identity" (dict "root" $ "ordinal" $ordinal) | fromYaml).key | quote }}
            {{- end }}
          env:
            {{- include "mux.client.env" . | nindent 12 }}
            - name: MUXCLI_STATEFULSET
              value: {{ $name }}
            - name: MUXCLI_UNREADY_RPC
              value: {{ $name }}-replicas.{{ .Release.Namespace }}.svc:10009
            - name: MUXCLI_REVISION
              value: {{ include "mux.revision" . | quote }}
            - name: MUXCLI_PARTITION
              value: {{ .Values.updatePartition | quote }}
            - name: MUXCLI_ALLOW_WITHOUT_SPARE
              value: {{ $rollout.allowWithoutSpare | quote }}
            - name: MUXCLI_ALLOW_ZONE_MAJORITY
              value: {{ $rollout.allowZoneMajority | quote }}
            {{- /* `helm upgrade --reuse-values` from 0.10.0 lacks this value. */}}
            - name: MUXCLI_ALLOW_OLD_NODES
              value: {{ $rollout.allowOldNodes | default false | quote }}
          volumeMounts:
            {{- include "mux.client.mounts" . | nindent 12 }}
            - name: former
              mountPath: /etc/mux/former
              readOnly: true
      volumes:
        # The members and the revision from before the upgrade.
        - name: former
          configMap:
            name: {{ $name }}
            optional: true
        {{- include "mux.optional" (include "mux.client.volumes" .) | nindent 8 }}
{{- end }}
