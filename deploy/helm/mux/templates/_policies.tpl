{{- /* Selects the pods of Jobs or tests, which accept no connections. Takes a list of the root context and the components. */}}
{{- define "mux.policy.job" -}}
podSelector:
  matchLabels:
    {{- include "mux.selector" (first .) | nindent 4 }}
  matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values: {{ rest . | toJson }}
{{- end }}

{{- define "mux.egress.dns" -}}
- ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
{{- end }}

{{- /* What muxcli needs to call the replicas. */}}
{{- define "mux.egress.client" -}}
{{ include "mux.egress.dns" . }}
- to:
    - podSelector:
        matchLabels:
          {{- include "mux.selector" . | nindent 10 }}
          app.kubernetes.io/component: replica
  ports:
    - port: 10009
{{- end }}

{{- /* The Kubernetes API server. Policies apply after a Service's port is translated, so its own port must be listed too. */}}
{{- define "mux.egress.kubernetes" -}}
{{- if .Values.serviceAccount.automountToken -}}
- ports:
    {{- range .Values.networkPolicy.kubernetesApiPorts }}
    - port: {{ . }}
    {{- end }}
  {{- with .Values.networkPolicy.kubernetesApiTo }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* LND nodes, webhook receivers and the trace collector, at any address. */}}
{{- define "mux.egress.external" -}}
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
{{- end -}}
- ports:
    {{- range keys $ports | sortAlpha }}
    - port: {{ . }}
    {{- end }}
{{- end }}

{{- /*
The rest of the policy of a Job that uses backup.repository. Takes a list of the root context and the Job's other egress rules.
A remote repository's URL does not show all that restic needs, such as a proxy or a service for credentials. Without backupEgress,
the namespace's own policies therefore decide: any rule here could block the backups, or widen what those policies allow.
*/}}
{{- define "mux.policy.repository" -}}
{{- $values := (first .).Values }}
{{- $isRemote := not (hasPrefix "/" $values.backup.repository) }}
{{- if and $isRemote (not $values.networkPolicy.backupEgress) -}}
policyTypes: [Ingress]
{{- else -}}
policyTypes: [Ingress, Egress]
egress:
  {{- last . | nindent 2 }}
  {{- if $isRemote }}
  {{- toYaml $values.networkPolicy.backupEgress | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
