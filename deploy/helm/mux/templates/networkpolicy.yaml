{{- $name := include "mux.fullname" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "mux.selector" . | nindent 6 }}
      app.kubernetes.io/component: replica
  policyTypes: [Ingress, Egress]
  # Ports are given by number, because pods adopted from other manifests may not have named ports.
  ingress:
    - from: &replicas
        - podSelector:
            matchLabels:
              {{- include "mux.selector" . | nindent 14 }}
              app.kubernetes.io/component: replica
      ports:
        - port: 7401
    - from:
        # The Jobs and test pods of this release.
        - podSelector:
            matchLabels:
              {{- include "mux.selector" . | nindent 14 }}
        {{- toYaml (.Values.networkPolicy.apiFrom | default (list (dict "podSelector" dict))) | nindent 8 }}
      ports:
        - port: 10009
    - from:
        {{- toYaml (.Values.networkPolicy.metricsFrom | default (list (dict "podSelector" dict))) | nindent 8 }}
      ports:
        - port: 9101
    {{- with (.Values.config.lnurl | default dict).listen }}
    - from:
        {{- toYaml ($.Values.networkPolicy.lnurlFrom | default (list (dict "podSelector" dict))) | nindent 8 }}
      ports:
        - port: {{ splitList ":" . | last }}
    {{- end }}
  egress:
    - to: *replicas
      ports:
        - port: 7401
    {{- include "mux.egress.dns" . | nindent 4 }}
    {{- include "mux.egress.kubernetes" . | nindent 4 }}
    {{- include "mux.egress.external" . | nindent 4 }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mux.metadata" (list . (print $name "-test")) | nindent 2 }}
spec:
  {{- include "mux.policy.job" (list . "test") | nindent 2 }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "mux.egress.client" . | nindent 4 }}
{{- if .Values.backup.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mux.metadata" (list . (print $name "-backup")) | nindent 2 }}
spec:
  {{- include "mux.policy.job" (list . "backup" "backup-volume") | nindent 2 }}
  {{- include "mux.policy.repository" (list . (include "mux.egress.client" .)) | nindent 2 }}
{{- end }}
{{- if or .Values.restore.enabled .Values.restore.dryRun }}
---
# A restore reads the proxies' journals, and may run the seed command.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mux.metadata" (list . (print $name "-restore")) | nindent 2 }}
spec:
  {{- include "mux.policy.job" (list . "restore") | nindent 2 }}
  {{- $egress := list (include "mux.egress.dns" .) (include "mux.egress.kubernetes" .) (include "mux.egress.external" .) | join "\n" }}
  {{- if .Values.restore.fromClaim }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- $egress | nindent 4 }}
  {{- else }}
  {{- include "mux.policy.repository" (list . $egress) | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
