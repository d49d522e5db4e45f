{{- $name := include "mux.fullname" . }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "mux.metadata" (list . $name .Values.monitoring.labels) | nindent 2 }}
spec:
  # Sets the `job` label, which the alert rules and dashboards use to distinguish clusters.
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "mux.selector" . | nindent 6 }}
      app.kubernetes.io/component: replica
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- if or .Values.lndProxy.enabled .Values.clnProxy.enabled }}
---
# Finds the proxies by the name of their port, because the chart does not know the labels of LND's pods.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "mux.metadata" (list . (print $name "-proxies") .Values.monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {}
  namespaceSelector:
    matchNames: {{ .Values.lndProxy.namespaces | default (list .Release.Namespace) | toJson }}
  podMetricsEndpoints:
    - port: mux-metrics
      interval: 15s
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        - targetLabel: job
          replacement: {{ .Release.Name }}-proxies
        # The sidecar patch names its cluster. A pod without that annotation may belong to any release, so it gets no label.
        - sourceLabels: [__meta_kubernetes_pod_annotation_mux_cluster]
          action: keep
          regex: {{ printf "(%s)?" (include "mux.cluster" . | regexQuoteMeta) | quote }}
        - sourceLabels: [__meta_kubernetes_pod_annotation_mux_cluster]
          targetLabel: mux_cluster
{{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "mux.metadata" (list . $name .Values.monitoring.labels) | nindent 2 }}
spec:
  {{- $rules := .Files.Get "files/rules.yaml" | replace ".*mux.*-backup" (printf "%s-backup" $name) }}
  {{- with .Values.monitoring.runbookUrl }}
  {{- $rules = replace "runbook_url: deploy/runbooks" (printf "runbook_url: %s" (trimSuffix "/" .)) $rules }}
  {{- end }}
  {{- $rules | nindent 2 }}
    # Makes MuxNoQuorum fire while no replica is scraped. Your own scrape configuration may give the pods another job.
    - name: mux-expected
      rules:
        - record: mux:expected_cluster
          expr: absent(mux_raft_has_quorum{namespace="{{ .Release.Namespace }}",pod=~"{{ $name }}-[0-9]+"})
          labels: {job: {{ .Release.Name | quote }}}
{{- end }}
{{- if .Values.monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . (print $name "-dashboards") (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  {{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
  {{ base $path }}: |
    {{- $.Files.Get $path | nindent 4 }}
  {{- end }}
{{- end }}
