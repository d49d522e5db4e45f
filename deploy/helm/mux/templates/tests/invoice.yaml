# The pod for `helm test`. It checks that the cluster responds and has a quorum, then creates an invoice and cancels it.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "mux.fullname" . }}-test
  labels:
    {{- include "mux.selector" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    {{- include "mux.podSecurity" . | nindent 4 }}
  initContainers:
    - name: status
      args: [status]
      {{- include "mux.client" . | nindent 6 }}
  containers:
    - name: invoice
      args: [invoice, try]
      {{- include "mux.client" . | nindent 6 }}
  volumes:
    {{- include "mux.client.volumes" . | nindent 4 }}
