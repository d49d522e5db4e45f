{{- if not .Values.restore.enabled }}
{{- $name := include "mux.fullname" . }}
# Declares the desired members before an upgrade. New replicas then join automatically, and surplus replicas leave while their
# pods are still running. If the cluster rejects the request, the upgrade fails without changing anything.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members
  labels:
    {{- include "mux.labels" . | nindent 4 }}
  annotations:
    # Argo CD runs this hook before every sync, including the first.
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  podFailurePolicy:
    rules:
      # These exit codes mean that the request was rejected, so a retry would fail too.
      - action: FailJob
        onExitCodes:
          containerName: members
          operator: In
          values: [1, 2]
  template:
    metadata:
      labels:
        {{- include "mux.selector" . | nindent 8 }}
        app.kubernetes.io/component: members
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
      containers:
        - name: members
          args:
            - member
            - want
            - --former=/etc/mux/former/{{ $name }}-0.toml
            {{- range $ordinal := until (int (include "mux.count" .)) }}
            - {{ (include "mux.identity" (dict "root" $ "ordinal" $ordinal) | fromYaml).key | quote }}
            {{- end }}
          {{- include "mux.client" . | nindent 10 }}
            - name: former
              mountPath: /etc/mux/former
              readOnly: true
      volumes:
        # The configuration from before the upgrade. Before the first install, neither this ConfigMap nor the Secrets may exist
        # yet, so all volumes are optional.
        - name: former
          configMap:
            name: {{ $name }}
            optional: true
        {{- $client := include "mux.client.volumes" . | fromYamlArray }}
        {{- range $client }}
        {{- range .projected.sources }}
        {{- range $source := . }}
        {{- $_ := set $source "optional" true }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- toYaml $client | nindent 8 }}
{{- end }}
