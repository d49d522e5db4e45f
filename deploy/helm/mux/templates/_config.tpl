{{- /*
A replica's configuration has two parts. Its identity and the member list are in a file from the ConfigMap, so that scaling
restarts no pod. All other settings are environment variables in the pod template, so each revision of the StatefulSet keeps its
own settings.
*/}}

{{- /*
Maps a pod's ordinal to its replica identity, which no other template derives. Returns the pod's key in cluster.initial_members
and cluster.zones, and the muxd.toml settings that are specific to the pod.
*/}}
{{- define "mux.identity" -}}
{{- $id := add1 .ordinal }}
{{- if lt (int .ordinal) (len .root.Values.cluster.replicaIds) }}
{{- $id = index .root.Values.cluster.replicaIds (int .ordinal) }}
key: {{ $id | quote }}
cluster:
  replica_id: {{ $id }}
{{- else }}
{{- range .root.Values.cluster.replicaIds }}
{{- if eq (int .) (int $id) }}
{{- fail (printf "cluster.replicaIds: add an id for pod %s, because its default id %d is already assigned to another pod" (include "mux.pod" $) (int $id)) }}
{{- end }}
{{- end }}
key: {{ include "mux.pod" . }}
cluster:
  replica_name: {{ include "mux.pod" . }}
{{- end }}
raft:
  tls_cert: /etc/mux/cluster/replica-{{ $id }}.pem
  tls_key: /etc/mux/cluster/replica-{{ $id }}.key
{{- end }}

{{- /*
The DNS names by which replicas authenticate each other. The list covers every possible replica, so that scaling does not require
a new certificate.
*/}}
{{- define "mux.identity.names" -}}
{{- $ids := list }}
{{- range concat (untilStep 1 8 1) .Values.cluster.replicaIds }}
{{- $ids = append $ids (int .) }}
{{- end }}
{{- range uniq $ids }}
- replica-{{ . }}.mux
{{- end }}
{{- end }}

{{- /* The number of pods to configure. A restored cluster starts with one. */}}
{{- define "mux.count" -}}
{{- ternary 1 .Values.replicas .Values.restore.enabled }}
{{- end }}

{{- /* The settings in one pod's file. */}}
{{- define "mux.identity.settings" -}}
{{- $root := .root }}
{{- $members := dict }}
{{- $zones := dict }}
{{- range $ordinal := until (int (include "mux.count" $root)) }}
{{- $of := dict "root" $root "ordinal" $ordinal }}
{{- $key := (include "mux.identity" $of | fromYaml).key }}
{{- $_ := set $members $key (printf "%s-raft:7401" (include "mux.pod" $of)) }}
{{- if lt $ordinal (len $root.Values.cluster.zones) }}
{{- $_ := set $zones $key (index $root.Values.cluster.zones $ordinal) }}
{{- end }}
{{- end }}
{{- if and (gt (len $members) 1) (eq $root.Values.scheduling.zoneSpread "DoNotSchedule") }}
{{- range $zone := values $zones }}
{{- if gt (mul 2 (sub (len $zones) (len (without (values $zones) $zone)))) (len $members) }}
{{- fail (printf "cluster.zones: %s would hold a majority of the replicas. Use three zones, or accept fewer with scheduling.zoneSpread=ScheduleAnyway" $zone) }}
{{- end }}
{{- end }}
{{- end }}
{{- $identity := omit (include "mux.identity" . | fromYaml) "key" }}
{{- merge $identity (dict "cluster" (dict "initial_members" $members "zones" $zones)) | toYaml }}
{{- end }}

{{- /* The settings that the chart manages and that all pods share. */}}
{{- define "mux.config" -}}
cluster:
  name: {{ .Values.cluster.name | quote }}
  network: {{ required "cluster.network is required: set it to the Bitcoin network of your LND nodes, such as mainnet" .Values.cluster.network }}
  seed_file: /etc/mux/cluster/seed
raft:
  listen: "[::]:7401"
  data_dir: /var/lib/mux/data
{{- if .Values.certManager.enabled }}
  tls_ca: {{ include "mux.authorities" . }}
  tls_cert: /etc/mux/replicas/tls.crt
  tls_key: /etc/mux/replicas/tls.key
{{- else }}
  tls_ca: /etc/mux/cluster/ca.pem
{{- end }}
api:
  listen: "[::]:10009"
{{- if .Values.certManager.enabled }}
  tls_cert: /etc/mux/api/tls.crt
  tls_key: /etc/mux/api/tls.key
{{- else }}
  tls_cert: /etc/mux/cluster/api.pem
  tls_key: /etc/mux/cluster/api.key
{{- end }}
metrics:
  listen: "[::]:9101"
monitoring:
  min_receivable_sat: {{ toJson .Values.monitoring.minReceivableSat }}
{{- if .Values.security.clientCertificateSecret }}
security:
  client_ca: /etc/mux/client-certificate/ca.crt
{{- end }}
log:
  format: json
shutdown:
  grace_secs: {{ sub .Values.terminationGracePeriodSeconds 10 }}
front_nodes:
{{- range $node := .Values.frontNodes }}
{{- if not .joinSecret }}
  - alias: {{ .alias | quote }}
    pubkey: {{ .pubkey | quote }}
    macaroon: /etc/mux/lnd/{{ .alias }}/mux.macaroon
    {{- include "mux.frontNode.settings" . | nindent 4 }}
    endpoints:
      {{- range .endpoints }}
      - address: {{ . | quote }}
        tls_cert: /etc/mux/lnd/{{ $node.alias }}/tls.cert
      {{- end }}
{{- end }}
{{- end }}
join_files:
{{- range .Values.frontNodes }}
{{- if .joinSecret }}
  - path: /etc/mux/lnd/{{ .alias }}/{{ .alias }}.join
    {{- include "mux.frontNode.settings" . | nindent 4 }}
{{- end }}
{{- end }}
paying_nodes:
{{- range .Values.frontNodes }}
{{- if .payingSecret }}
{{- if not (and $.Values.lndProxy.enabled $.Values.lndProxy.sending.enabled) }}
{{- fail (printf "frontNodes: %s has a payingSecret, so its proxy needs a cap: enable lndProxy and lndProxy.sending, or use a join file from `muxd setup --sending`" .alias) }}
{{- end }}
  - alias: {{ .alias | quote }}
    macaroon: /etc/mux/paying/{{ .alias }}/paying.macaroon
{{- end }}
{{- end }}
{{- end }}

{{- /* The settings of a front node that a join file does not contain. */}}
{{- define "mux.frontNode.settings" -}}
zone: {{ .zone | default "" | quote }}
fee_base_msat: {{ .feeBaseMsat | default 0 | int64 }}
fee_ppm: {{ .feePpm | default 0 | int64 }}
cltv_delta: {{ .cltvDelta | default 80 | int64 }}
{{- end }}

{{- /* All settings that the pods share, including those from the value `config`. */}}
{{- define "mux.settings" -}}
{{- /* YAML parses an empty section as null, which would replace the chart's section. */}}
{{- $given := dict }}
{{- range $section, $keys := .Values.config }}
{{- $_ := set $given $section ($keys | default dict | deepCopy) }}
{{- end }}
{{- mergeOverwrite (include "mux.config" . | fromYaml) $given | toYaml }}
{{- end }}

{{- /* The shared settings as environment variables. Null values are omitted, so that muxd uses its default. */}}
{{- define "mux.settings.env" -}}
{{- $flat := dict }}
{{- range $section, $keys := include "mux.settings" . | fromYaml }}
{{- if kindIs "map" $keys }}
{{- range $key, $value := $keys }}
{{- $_ := set $flat (printf "%s__%s" $section $key) $value }}
{{- end }}
{{- else }}
{{- $_ := set $flat $section $keys }}
{{- end }}
{{- end }}
{{- $env := list }}
{{- range $name, $value := $flat }}
{{- if not (kindIs "invalid" $value) }}
{{- /* Kubernetes expands $(NAME) in a value unless the dollar sign is doubled. */}}
{{- $env = append $env (dict "name" (printf "MUX__%s" (upper $name)) "value" (include "mux.toml.value" $value | replace "$" "$$")) }}
{{- end }}
{{- end }}
{{- toYaml $env }}
{{- end }}

{{- define "mux.hold.env" -}}
{{- with .Values.featureLevelHold }}
{{- if lt (int .) 14 }}
{{- fail "featureLevelHold must be at least 14. With the chart and image of 0.10.0, remove the hold or set it to 14, and wait until `muxcli status` shows level 14. Then upgrade" }}
{{- end -}}
- name: MUXD_FEATURE_LEVEL_HOLD
  value: {{ int . | quote }}
{{- end }}
{{- end }}

{{- /* Renders settings as a TOML document, with one line per section. */}}
{{- define "mux.toml" -}}
{{- $lines := list }}
{{- range $section, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{- $lines = append $lines (printf "%s = %s" $section (include "mux.toml.value" $value)) }}
{{- end }}
{{- end }}
{{- join "\n" $lines }}
{{- end }}

{{- define "mux.toml.value" -}}
{{- $items := list }}
{{- if kindIs "map" . }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}
{{- $items = append $items (printf "%s = %s" (toJson $key) (include "mux.toml.value" $value)) }}
{{- end }}
{{- end }}
{{- printf "{%s}" (join ", " $items) }}
{{- else if kindIs "slice" . }}
{{- range . }}
{{- $items = append $items (include "mux.toml.value" .) }}
{{- end }}
{{- printf "[%s]" (join ", " $items) }}
{{- else if kindIs "string" . }}
{{- /* ASCII only: muxd's parser for variables drops text if a multi-byte character precedes an escape. */}}
{{- printf "%+q" . }}
{{- else }}
{{- toJson . }}
{{- end }}
{{- end }}

{{- /* The path of the CA bundle that replicas and muxcli trust when cert-manager is enabled. */}}
{{- define "mux.authorities" -}}
/etc/mux/{{ ternary "replicas" "authorities" (empty .Values.certManager.authorities) }}/ca.crt
{{- end }}

{{- define "mux.certificate" -}}
issuerRef:
  name: {{ required "certManager.issuerRef.name is required when certManager.enabled is true: set it to a CA issuer that is dedicated to this cluster" .Values.certManager.issuerRef.name }}
  kind: {{ .Values.certManager.issuerRef.kind | default "Issuer" }}
  group: {{ .Values.certManager.issuerRef.group | default "cert-manager.io" }}
duration: {{ .Values.certManager.duration }}
privateKey:
  algorithm: ECDSA
  size: 256
  encoding: PKCS8
  rotationPolicy: Always
{{- end }}
