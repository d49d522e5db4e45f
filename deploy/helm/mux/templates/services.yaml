{{- $name := include "mux.fullname" . }}
# The Service for API clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "mux.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "mux.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    - name: api
      port: 10009
      targetPort: 10009
    {{- with (.Values.config.lnurl | default dict).listen }}
    # Serves Lightning addresses. Point the Ingress of their domain at this port.
    - name: lnurl
      port: {{ splitList ":" . | last }}
      targetPort: {{ splitList ":" . | last }}
    {{- end }}
---
# The headless Service that gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-replicas
  labels:
    {{- include "mux.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Replicas must resolve each other's names before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "mux.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    - name: raft
      port: 7401
      targetPort: 7401
