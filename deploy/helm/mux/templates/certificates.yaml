{{- if .Values.certManager.enabled }}
{{- $name := include "mux.fullname" . }}
# The certificate that the API presents to clients.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mux.metadata" (list . (print $name "-api")) | nindent 2 }}
spec:
  secretName: {{ $name }}-api
  {{- include "mux.certificate" . | nindent 2 }}
  usages: [digital signature, server auth]
  dnsNames:
    {{- $service := include "mux.service" . }}
    - {{ $service }}
    - {{ $service }}.{{ .Release.Namespace }}
    - {{ $service }}.{{ .Release.Namespace }}.svc
    - {{ $name }}-replicas.{{ .Release.Namespace }}.svc
    {{- range .Values.certManager.dnsNames }}
    - {{ . }}
    {{- end }}
  # For muxcli inside a replica's pod, which connects over loopback.
  ipAddresses: [127.0.0.1]
---
# The certificate that replicas present to each other. They share one, because the pods of a StatefulSet mount the same Secrets
# and could read each other's keys anyway.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mux.metadata" (list . (print $name "-replicas")) | nindent 2 }}
spec:
  secretName: {{ $name }}-replicas
  {{- include "mux.certificate" . | nindent 2 }}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    {{- include "mux.identity.names" . | nindent 4 }}
{{- end }}
