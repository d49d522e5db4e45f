{{- $name := include "mux.fullname" . }}
{{- /*
A single-replica cluster gets no PodDisruptionBudget: it has no redundancy to protect, and a budget would only block node drains.
*/}}
{{- if gt (int .Values.replicas) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
spec:
  maxUnavailable: 1
  # An unhealthy replica can always be evicted.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "mux.selector" . | nindent 6 }}
      app.kubernetes.io/component: replica
{{- end }}
