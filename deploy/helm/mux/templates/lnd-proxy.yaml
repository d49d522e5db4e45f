{{- $name := include "mux.fullname" . }}
{{- if .Values.lndProxy.enabled }}
{{- $patch := .Files.Get "files/lnd-sidecar.yaml" }}
{{- $patch = regexReplaceAll "(?m)^ *#.*\n" $patch "" }}
{{- $patch = $patch | replace "  template:\n" (printf "  template:\n    metadata:\n      annotations: {mux/cluster: %s}\n" (include "mux.cluster" .)) }}
{{- $patch = regexReplaceAll "image: .*" $patch (printf "image: %s" (include "mux.image" .)) }}
{{- $patch = $patch | replace "runAsUser: 1000" (printf "runAsUser: %d" (int .Values.lndProxy.runAsUser)) }}
{{- $state := .Values.lndProxy.stateVolume | default .Values.lndProxy.volume }}
{{- $patch = $patch | replace "name: lnd, subPath" (printf "name: %q, subPath" $state) }}
{{- $patch = $patch | replace "name: lnd," (printf "name: %s," .Values.lndProxy.volume) }}
{{- with .Values.lndProxy.peerAddress }}
{{- $patch = $patch | replace "--standby, peer," (printf "--set, \"lnd.peer_address=%s\",\n%s--standby, peer," . (repeat 17 " ")) }}
{{- end }}
{{- $sending := .Values.lndProxy.sending }}
{{- if $sending.enabled }}
{{- if not (and $sending.paymentMaxSat $sending.dayMaxSat) }}
{{- fail "lndProxy.sending needs both limits: set paymentMaxSat and dayMaxSat to the most that the replicas may spend through one LND node" }}
{{- end }}
{{- $flags := "" }}
{{- range list "macaroon=/etc/mux-proxy/paying.macaroon" "caller_macaroon=/etc/mux-proxy/tracking.macaroon" (printf "payment_max_sat=%d" (int64 $sending.paymentMaxSat)) (printf "day_max_sat=%d" (int64 $sending.dayMaxSat)) }}
{{- $flags = printf "%s--set, \"sending.%s\",\n%s" $flags . (repeat 17 " ") }}
{{- end }}
{{- $patch = $patch | replace "--standby, peer," (print $flags "--standby, peer,") }}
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
