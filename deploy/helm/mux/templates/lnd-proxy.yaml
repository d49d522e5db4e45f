{{- $name := include "mux.fullname" . }}
{{- if .Values.lndProxy.enabled }}
{{- $patch := .Files.Get "files/lnd-sidecar.yaml" }}
{{- $patch = regexReplaceAll "(?m)^ *#.*\n" $patch "" }}
{{- $patch = regexReplaceAll "image: .*" $patch (printf "image: %s" (include "mux.image" .)) }}
{{- $patch = $patch | replace "runAsUser: 1000" (printf "runAsUser: %d" (int .Values.lndProxy.runAsUser)) }}
{{- $patch = $patch | replace "name: lnd," (printf "name: %s," .Values.lndProxy.volume) }}
{{- with .Values.lndProxy.stateVolume }}
{{- $patch = regexReplaceAll "(?m)^ *- .name: mux-proxy-state, emptyDir.*\n" $patch "" }}
{{- $patch = $patch | replace "name: mux-proxy-state," (printf "name: %s, subPath: mux-proxy," (quote .)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mux.metadata" (list . (print $name "-lnd-proxy")) | nindent 2 }}
data:
  patch.yaml: |
    {{- $patch | nindent 4 }}
  service-patch.yaml: |
    {{- regexReplaceAll "(?m)^ *#.*\n" (.Files.Get "files/lnd-service.yaml") "" | nindent 4 }}
{{- end }}
