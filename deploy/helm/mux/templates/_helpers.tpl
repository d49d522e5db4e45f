{{- define "mux.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- /*
The base name of all objects. It is truncated so that derived names fit the CronJob limit of 52 characters. Dots are replaced
because Service names and replica names cannot contain them.
*/}}
{{- define "mux.fullname" -}}
{{- $name := include "mux.name" . }}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- $full = .Values.fullnameOverride | default $full | replace "." "-" | trunc 40 | trimSuffix "-" }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $full) }}
{{- fail (printf "fullnameOverride: %q is not a valid Service name: it must start with a lower-case letter and contain only lower-case letters, digits and '-'" $full) }}
{{- end }}
{{- $full }}
{{- end }}

{{- define "mux.selector" -}}
app.kubernetes.io/name: {{ include "mux.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "mux.labels" -}}
{{ include "mux.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | trunc 63 | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "mux.image" -}}
{{- $repository := required "image.repository is required: build the image from deploy/image/Containerfile, push it, and set this value to its repository" .Values.image.repository }}
{{- if .Values.image.digest }}
{{- printf "%s@%s" $repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}
{{- end }}

{{- define "mux.secret" -}}
{{- required "cluster.existingSecret is required: create the Secret with `muxd init --kubernetes` and set this value to its name" .Values.cluster.existingSecret | quote }}
{{- end }}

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
{{- if not .root.Values.certManager.enabled }}
raft:
  tls_cert: /etc/mux/cluster/replica-{{ $id }}.pem
  tls_key: /etc/mux/cluster/replica-{{ $id }}.key
{{- end }}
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

{{- define "mux.pod" -}}
{{ include "mux.fullname" .root }}-{{ .ordinal }}
{{- end }}

{{- /* The muxd.toml settings that all pods share. */}}
{{- define "mux.config" -}}
cluster:
  name: {{ .Values.cluster.name | quote }}
  network: {{ required "cluster.network is required: set it to the Bitcoin network of your LND nodes, such as mainnet" .Values.cluster.network }}
  seed_file: /etc/mux/cluster/seed
raft:
  listen: 0.0.0.0:7401
  data_dir: /var/lib/mux/data
{{- if .Values.certManager.enabled }}
  tls_ca: {{ include "mux.authorities" . }}
  tls_cert: /etc/mux/replicas/tls.crt
  tls_key: /etc/mux/replicas/tls.key
{{- else }}
  tls_ca: /etc/mux/cluster/ca.pem
{{- end }}
api:
  listen: 0.0.0.0:10009
{{- if .Values.certManager.enabled }}
  tls_cert: /etc/mux/api/tls.crt
  tls_key: /etc/mux/api/tls.key
{{- else }}
  tls_cert: /etc/mux/cluster/api.pem
  tls_key: /etc/mux/cluster/api.key
{{- end }}
metrics:
  listen: 0.0.0.0:9101
log:
  format: json
shutdown:
  grace_secs: {{ sub .Values.terminationGracePeriodSeconds 10 }}
{{- end }}

{{- /* Renders the muxd.toml of one pod. */}}
{{- define "mux.toml" -}}
{{- $root := .root }}
{{- $identity := include "mux.identity" . | fromYaml }}
{{- $members := dict }}
{{- $zones := dict }}
{{- range $ordinal := until (int (include "mux.count" $root)) }}
{{- $of := dict "root" $root "ordinal" $ordinal }}
{{- $key := (include "mux.identity" $of | fromYaml).key }}
{{- $_ := set $members $key (printf "%s.%s-replicas:7401" (include "mux.pod" $of) (include "mux.fullname" $root)) }}
{{- if lt $ordinal (len $root.Values.cluster.zones) }}
{{- $_ := set $zones $key (index $root.Values.cluster.zones $ordinal) }}
{{- end }}
{{- end }}
{{- $own := dict "cluster" $identity.cluster "raft" ($identity.raft | default dict) }}
{{- $both := dict "cluster" (dict "initial_members" $members "zones" $zones) }}
{{- /* YAML parses an empty section as null, so convert it to an empty map. */}}
{{- $given := dict }}
{{- range $section, $keys := $root.Values.config }}
{{- $_ := set $given $section ($keys | default dict | deepCopy) }}
{{- end }}
{{- $config := mergeOverwrite (include "mux.config" $root | fromYaml) $given $both $own }}
{{- include "mux.toml.table" (dict "path" "" "table" $config) }}
{{- include "mux.toml.frontNodes" $root }}
{{- end }}

{{- /* Renders a TOML table. Scalars come first, because any key after a subtable's header would belong to that subtable. */}}
{{- define "mux.toml.table" -}}
{{- $path := .path }}
{{- range $key, $value := .table }}
{{- /* Omit null values so that muxd uses its default, as is usual with Helm. */}}
{{- if not (or (kindIs "map" $value) (kindIs "invalid" $value)) }}
{{ $key }} = {{ $value | toJson }}
{{- end }}
{{- end }}
{{- range $key, $value := .table }}
{{- if kindIs "map" $value }}
[{{ $path }}{{ $key }}]
{{- include "mux.toml.table" (dict "path" (printf "%s%s." $path $key) "table" $value) }}
{{ end }}
{{- end }}
{{- end }}

{{- define "mux.toml.frontNodes" -}}
{{- range .Values.frontNodes }}
{{- $dir := printf "/etc/mux/lnd/%s" .alias }}
[[front_nodes]]
alias = {{ .alias | toJson }}
pubkey = {{ .pubkey | toJson }}
macaroon = "{{ $dir }}/mux.macaroon"
zone = {{ .zone | default "" | toJson }}
fee_base_msat = {{ .feeBaseMsat | default 0 | int64 }}
fee_ppm = {{ .feePpm | default 0 | int64 }}
cltv_delta = {{ .cltvDelta | default 80 | int64 }}
{{- range .endpoints }}
[[front_nodes.endpoints]]
address = {{ . | toJson }}
tls_cert = "{{ $dir }}/tls.cert"
{{- end }}
{{ end }}
{{- end }}

{{- define "mux.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- define "mux.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- /* The path of the CA bundle that replicas and muxcli trust when cert-manager is enabled. */}}
{{- define "mux.authorities" -}}
/etc/mux/{{ ternary "replicas" "authorities" (empty .Values.certManager.authorities) }}/ca.crt
{{- end }}

{{- /* The API address and credentials for muxcli in Jobs and tests. These pods mount only the Secret keys that they need. */}}
{{- define "mux.client.env" -}}
- name: MUXCLI_RPC
  value: {{ include "mux.fullname" . }}.{{ .Release.Namespace }}.svc:10009
- name: MUXCLI_TLS_CERT
  value: /etc/mux/client/api.pem
- name: MUXCLI_MACAROON
  value: /etc/mux/client/admin.macaroon
{{- end }}

{{- define "mux.client.mounts" -}}
- name: client
  mountPath: /etc/mux/client
  readOnly: true
{{- end }}

{{- define "mux.client.volumes" -}}
- name: client
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "mux.secret" . }}
          items:
            - key: admin.macaroon
              path: admin.macaroon
            {{- if not .Values.certManager.enabled }}
            - key: api.pem
              path: api.pem
            {{- end }}
      {{- if .Values.certManager.enabled }}
      - {{ ternary "secret" "configMap" (empty .Values.certManager.authorities) }}:
          name: {{ .Values.certManager.authorities | default (printf "%s-api" (include "mux.fullname" .)) }}
          items:
            - key: ca.crt
              path: api.pem
      {{- end }}
{{- end }}

{{- /*
Mounts the files that muxd reads, all under /etc/mux. Whole directories are mounted, so that Kubernetes updates renewed files in a
running pod.
*/}}
{{- define "mux.replica.mounts" -}}
- name: config
  mountPath: /etc/mux/config
  readOnly: true
- name: cluster
  mountPath: /etc/mux/cluster
  readOnly: true
{{- if .Values.certManager.enabled }}
- name: api
  mountPath: /etc/mux/api
  readOnly: true
- name: replicas
  mountPath: /etc/mux/replicas
  readOnly: true
{{- if .Values.certManager.authorities }}
- name: authorities
  mountPath: /etc/mux/authorities
  readOnly: true
{{- end }}
{{- end }}
{{- range .Values.frontNodes }}
- name: lnd-{{ include "mux.lnd.volume" . }}
  mountPath: /etc/mux/lnd/{{ .alias }}
  readOnly: true
{{- end }}
{{- end }}

{{- define "mux.replica.volumes" -}}
- name: config
  configMap:
    name: {{ include "mux.fullname" . }}
- name: cluster
  secret:
    secretName: {{ include "mux.secret" . }}
    defaultMode: 0440
{{- if .Values.certManager.enabled }}
- name: api
  secret:
    secretName: {{ include "mux.fullname" . }}-api
    defaultMode: 0440
- name: replicas
  secret:
    secretName: {{ include "mux.fullname" . }}-replicas
    defaultMode: 0440
{{- if .Values.certManager.authorities }}
- name: authorities
  configMap:
    name: {{ .Values.certManager.authorities }}
{{- end }}
{{- end }}
{{- range .Values.frontNodes }}
- name: lnd-{{ include "mux.lnd.volume" . }}
  secret:
    secretName: {{ .existingSecret | quote }}
    defaultMode: 0440
{{- end }}
{{- end }}

{{- /* Names a front node's volume after its public key, because an alias may contain characters that volume names cannot. */}}
{{- define "mux.lnd.volume" -}}
{{ .pubkey | lower | trunc 16 }}
{{- end }}

{{- define "mux.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ . | quote }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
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

{{- /* The shared fields of the restic containers in the backup and restore Jobs, including the repository and its password. */}}
{{- define "mux.restic" -}}
image: {{ .Values.backup.image }}
securityContext:
  {{- include "mux.containerSecurity" . | nindent 2 }}
env:
  - name: RESTIC_REPOSITORY
    value: {{ .Values.backup.repository | quote }}
  - name: RESTIC_PASSWORD_FILE
    value: /etc/mux/cluster/backup.key
  - name: RESTIC_CACHE_DIR
    value: /work/cache
  - name: TMPDIR
    value: /work
  - name: CLUSTER
    value: {{ .Values.cluster.name | quote }}
{{- with .Values.backup.existingSecret }}
envFrom:
  - secretRef:
      name: {{ . }}
{{- end }}
volumeMounts:
  - name: backup-key
    mountPath: /etc/mux/cluster
    readOnly: true
  - name: work
    mountPath: /work
  {{- if hasPrefix "/" .Values.backup.repository }}
  - name: backups
    mountPath: /backups
  {{- end }}
{{- end }}

{{- define "mux.restic.volumes" -}}
- name: work
  emptyDir: {}
- name: backup-key
  secret:
    secretName: {{ include "mux.secret" . }}
    defaultMode: 0440
    items:
      - key: backup.key
        path: backup.key
{{- if hasPrefix "/" .Values.backup.repository }}
- name: backups
  persistentVolumeClaim:
    claimName: {{ .Values.backup.persistence.existingClaim | default (printf "%s-backups" (include "mux.fullname" .)) }}
{{- end }}
{{- end }}

{{- /* The shared fields of a container that runs muxcli. */}}
{{- define "mux.client" -}}
image: {{ include "mux.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [muxcli]
env:
  {{- include "mux.client.env" . | nindent 2 }}
securityContext:
  {{- include "mux.containerSecurity" . | nindent 2 }}
volumeMounts:
  {{- include "mux.client.mounts" . | nindent 2 }}
{{- end }}
