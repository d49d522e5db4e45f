{{- /* The fields that all pods of the release share. */}}
{{- define "mux.podSpec" -}}
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.scheduling.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.scheduling.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.scheduling.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}

{{- /* The fields that the pods of Jobs and tests share. */}}
{{- define "mux.job.podSpec" -}}
restartPolicy: Never
serviceAccountName: {{ include "mux.serviceAccount" . }}
automountServiceAccountToken: false
{{ include "mux.podSpec" . }}
{{- end }}

{{- /* A hook can run before the chart has created its ServiceAccount. */}}
{{- define "mux.hook.podSpec" -}}
{{- $spec := include "mux.job.podSpec" . | fromYaml }}
{{- if .Values.serviceAccount.create }}
{{- $spec = omit $spec "serviceAccountName" }}
{{- end }}
{{- toYaml $spec }}
{{- end }}

{{- define "mux.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- /* The fields that the containers of Jobs and tests share. */}}
{{- define "mux.job.container" -}}
securityContext:
  {{- include "mux.containerSecurity" . | nindent 2 }}
resources:
  {{- .Values.jobs.resources | default .Values.resources | toYaml | nindent 2 }}
{{- end }}

{{- /* A container of a Job or test that runs this release's image. */}}
{{- define "mux.job.muxd" -}}
image: {{ include "mux.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{ include "mux.job.container" . }}
{{- end }}

{{- /* The API address and credentials for muxcli in Jobs and tests. These pods mount only the Secret keys that they need. */}}
{{- define "mux.client.env" -}}
- name: MUXCLI_RPC
  value: {{ include "mux.service" . }}.{{ .Release.Namespace }}.svc:10009
- name: MUXCLI_TLS_CERT
  value: /etc/mux/client/api.pem
- name: MUXCLI_MACAROON
  value: /etc/mux/client/macaroon
{{- if .Values.security.clientCertificateSecret }}
- name: MUXCLI_TLS_CLIENT_CERT
  value: /etc/mux/client/tls.crt
- name: MUXCLI_TLS_CLIENT_KEY
  value: /etc/mux/client/tls.key
{{- end }}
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
          {{- with .Values.security.operatorSecret }}
          name: {{ . | quote }}
          items:
            - key: operator.macaroon
          {{- else }}
          name: {{ include "mux.secret" . }}
          items:
            - key: admin.macaroon
          {{- end }}
              path: macaroon
      {{- if .Values.certManager.enabled }}
      - {{ ternary "secret" "configMap" (empty .Values.certManager.authorities) }}:
          name: {{ .Values.certManager.authorities | default (printf "%s-api" (include "mux.fullname" .)) }}
          items:
            - key: ca.crt
              path: api.pem
      {{- else }}
      - secret:
          name: {{ include "mux.secret" . }}
          items:
            - key: api.pem
              path: api.pem
      {{- end }}
      {{- with .Values.security.clientCertificateSecret }}
      - secret:
          name: {{ . | quote }}
          items:
            - key: tls.crt
              path: tls.crt
            - key: tls.key
              path: tls.key
      {{- end }}
{{- end }}

{{- /* Marks the Secrets and ConfigMaps in a list of volumes as optional. A hook can run before they exist. */}}
{{- define "mux.optional" -}}
{{- $volumes := fromYamlArray . }}
{{- range $volume := $volumes }}
{{- range ($volume.projected).sources | default (list $volume) }}
{{- $_ := set (.secret | default .configMap) "optional" true }}
{{- end }}
{{- end }}
{{- toYaml $volumes }}
{{- end }}

{{- /*
Mounts the secret files that muxd reads, all under /etc/mux. Whole directories are mounted, so that Kubernetes updates renewed files in a
running pod.
*/}}
{{- define "mux.replica.mounts" -}}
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
{{- if .Values.security.clientCertificateSecret }}
- name: client-certificate
  mountPath: /etc/mux/client-certificate
  readOnly: true
{{- end }}
{{- range .Values.frontNodes }}
- name: lnd-{{ include "mux.lnd.volume" . }}
  mountPath: /etc/mux/lnd/{{ .alias }}
  readOnly: true
{{- if .payingSecret }}
- name: paying-{{ include "mux.lnd.volume" . }}
  mountPath: /etc/mux/paying/{{ .alias }}
  readOnly: true
{{- end }}
{{- end }}
{{- end }}

{{- define "mux.replica.volumes" -}}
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
{{- with .Values.security.clientCertificateSecret }}
- name: client-certificate
  secret:
    secretName: {{ . | quote }}
    defaultMode: 0440
{{- end }}
{{- range .Values.frontNodes }}
- name: lnd-{{ include "mux.lnd.volume" . }}
  secret:
    secretName: {{ .joinSecret | default .existingSecret | quote }}
    defaultMode: 0440
{{- if .payingSecret }}
- name: paying-{{ include "mux.lnd.volume" . }}
  secret:
    secretName: {{ .payingSecret | quote }}
    defaultMode: 0440
    items:
      - key: paying.macaroon
        path: paying.macaroon
{{- end }}
{{- end }}
{{- end }}

{{- /* Names a front node's volume after its key or a hash, because an alias may contain characters that volume names cannot. */}}
{{- define "mux.lnd.volume" -}}
{{ .pubkey | default (sha256sum .alias) | lower | trunc 16 }}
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

{{- /* The shared fields of the restic containers in the backup and restore Jobs, including the repository and its password. */}}
{{- define "mux.restic" -}}
image: {{ .Values.backup.image }}
{{ include "mux.job.container" . }}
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
