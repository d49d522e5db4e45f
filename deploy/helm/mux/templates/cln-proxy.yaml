{{- $cln := .Values.clnProxy }}
{{- if $cln.enabled }}
{{- $patch := regexReplaceAll "(?m)^ *#.*\n" (.Files.Get "files/cln-sidecar.yaml") "" }}
{{- $patch = $patch | replace "  template:\n" (printf "  template:\n    metadata:\n      annotations: {mux/cluster: %s}\n" (include "mux.cluster" .)) }}
{{- $patch = regexReplaceAll "image: .*" $patch (printf "image: %s" (include "mux.image" .)) }}
{{- $patch = $patch | replace "runAsUser: 1000" (printf "runAsUser: %d" (int $cln.runAsUser)) }}
{{- $patch = $patch | replace "name: lightningd" (printf "name: %s" (quote $cln.container)) }}
{{- $patch = $patch | replace "name: cln," (printf "name: %s," (quote $cln.volume)) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . (print (include "mux.fullname" .) "-cln-proxy")) | nindent 2 }}
data:
  patch.yaml: |
    {{- $patch | nindent 4 }}
  service-patch.yaml: |
    {{- regexReplaceAll "(?m)^ *#.*\n" (.Files.Get "files/lnd-service.yaml") "" | nindent 4 }}
{{- end }}
