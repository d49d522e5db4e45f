{{- $name := include "mux.fullname" . }}
{{- if .Values.networkPolicy.enabled }}
{{- /* Always allow LND's default port, for nodes that are added with `muxcli front-node add`. */}}
{{- $ports := dict "10009" true }}
{{- range .Values.networkPolicy.lndPorts }}
{{- $_ := set $ports (toString .) true }}
{{- end }}
{{- range .Values.networkPolicy.webhookPorts }}
{{- $_ := set $ports (toString .) true }}
{{- end }}
{{- range .Values.frontNodes }}
{{- /* The chart cannot read the address in a join file, so it allows the proxy's default port. */}}
{{- if .joinSecret }}
{{- $_ := set $ports "10019" true }}
{{- end }}
{{- range .endpoints }}
{{- /* Match only addresses with a port. The last group of an IPv6 address without brackets is not a port. */}}
{{- if regexMatch "^([a-z]+://)?(\\[.*\\]|[^:]*):[0-9]+/?$" . }}
{{- $_ := set $ports (regexFind "[0-9]+$" (trimSuffix "/" .)) true }}
{{- end }}
{{- end }}
{{- end }}
{{- with ((.Values.config.telemetry | default dict).otlp | default dict).endpoint }}
{{- $_ := set $ports (regexFind "[0-9]+$" (trimSuffix "/" .)) true }}
{{- end }}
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
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    {{- if dig "automountToken" true (.Values.serviceAccount | default dict) }}
    # The Kubernetes API server. Policies apply after a Service's port is translated, so its own port must be listed too.
    - ports:
        {{- range .Values.networkPolicy.kubernetesApiPorts | default (list 443 6443) }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.kubernetesApiTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with keys $ports | sortAlpha }}
    # LND nodes, webhook receivers and the trace collector, at any address.
    - ports:
        {{- range . }}
        - port: {{ . }}
        {{- end }}
    {{- end }}
{{- end }}
