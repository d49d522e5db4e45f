{{- $name := include "mux.fullname" . }}
# The Service for API clients.
apiVersion: v1
kind: Service
metadata:
  {{- include "mux.metadata" (list . (include "mux.service" .)) | nindent 2 }}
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
  {{- include "mux.metadata" (list . (print $name "-replicas")) | nindent 2 }}
spec:
  clusterIP: None
  # The hook reaches replicas that are not ready here. These names are also stored data: the Raft log of a cluster that chart 0.1.0
  # created can list them as the members' addresses.
  publishNotReadyAddresses: true
  selector:
    {{- include "mux.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    - name: raft
      port: 7401
      targetPort: 7401
{{- range $ordinal := until (int (include "mux.count" .)) }}
{{- $pod := include "mux.pod" (dict "root" $ "ordinal" $ordinal) }}
---
# The Raft address of one replica. A restarted pod has a new IP address, which DNS caches would hide for up to 30 s. The IP
# address of a Service does not change. The Raft log stores this name.
apiVersion: v1
kind: Service
metadata:
  {{- include "mux.metadata" (list $ (print $pod "-raft")) | nindent 2 }}
spec:
  # Replicas must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "mux.selector" $ | nindent 4 }}
    app.kubernetes.io/component: replica
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: raft
      port: 7401
      targetPort: 7401
{{- end }}
