# The pod for `helm test`. It creates an invoice and cancels it, which needs a quorum, and checks that every front node is healthy.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "mux.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "mux.podLabels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "mux.job.podSpec" . | nindent 2 }}
  containers:
    - name: invoice
      {{- include "mux.job.muxd" . | nindent 6 }}
      command: [muxcli]
      args: [invoice, try]
      env:
        {{- include "mux.client.env" . | nindent 8 }}
        - name: MUXCLI_REQUIRE_FRONT_NODES
          value: "true"
      volumeMounts:
        {{- include "mux.client.mounts" . | nindent 8 }}
  volumes:
    {{- include "mux.client.volumes" . | nindent 4 }}
