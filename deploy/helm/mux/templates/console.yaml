{{- $ingress := .Values.console.ingress }}
{{- if $ingress.enabled }}
{{- $name := print (include "mux.fullname" .) "-console" }}
{{- $host := required "console.ingress.host is required: set it to the console's DNS name" $ingress.host }}
# The console's Service. It includes replicas that are not ready, because operators need the console most without a quorum.
apiVersion: v1
kind: Service
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
  {{- with $ingress.serviceAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "mux.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    # Ingress controllers infer TLS to the replicas from the port's name, its appProtocol or the annotation below.
    - name: https
      appProtocol: https
      port: 443
      targetPort: 10009
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "mux.metadata" (list . $name) | nindent 2 }}
  annotations:
    {{- merge (dict) ($ingress.annotations | default dict) (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  # A login sends a macaroon, so TLS is not optional.
  tls:
    - hosts: [{{ $host | quote }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  rules:
    - host: {{ $host | quote }}
      http:
        # gRPC and LND's REST routes stay inside the cluster.
        paths:
          {{- range $path, $type := dict "/" "Exact" "/console" "Prefix" "/mux/v1" "Prefix" }}
          - path: {{ $path }}
            pathType: {{ $type }}
            backend:
              service:
                name: {{ $name }}
                port:
                  name: https
          {{- end }}
{{- end }}
