{{- define "mux.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- /*
Helm drops the defaults of a section that is null. `--reuse-values` never adds new defaults, however many upgrades ago they were
introduced. Every template starts with mux.fullname, which therefore runs this check.
*/}}
{{- define "mux.requireSections" -}}
{{- range list "clnProxy" "console" "jobs" "podSecurityContext" "rbac" "rollout" "security" "serviceAccount" }}
{{- if not (kindIs "map" (get $.Values .)) }}
{{- fail (printf "the values lack the defaults of `%s`: remove that section from your values if it is empty, and use --reset-then-reuse-values instead of --reuse-values" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
The base name of all objects. It is truncated so that derived names fit the CronJob limit of 52 characters. Dots are replaced
because Service names and replica names cannot contain them.
*/}}
{{- define "mux.fullname" -}}
{{- include "mux.requireSections" . }}
{{- $name := include "mux.name" . }}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- $full = .Values.fullnameOverride | default $full | replace "." "-" | trunc 40 | trimSuffix "-" }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $full) }}
{{- fail (printf "fullnameOverride: %q is not a valid Service name: it must start with a lower-case letter and contain only lower-case letters, digits and '-'" $full) }}
{{- end }}
{{- $full }}
{{- end }}

{{- /* The name of the Service that applications call. */}}
{{- define "mux.service" -}}
{{ .Values.service.name | default (include "mux.fullname" .) }}
{{- end }}

{{- define "mux.serviceAccount" -}}
{{- $account := .Values.serviceAccount }}
{{- $account.name | default (ternary (include "mux.fullname" .) "default" $account.create) }}
{{- end }}

{{- /*
The hooks have their own account, because they can run before the chart has created that of the replicas. If the chart creates no
Roles, an administrator has bound only the replicas' account, so the hooks use it once it exists.
*/}}
{{- define "mux.hook.serviceAccount" -}}
{{- $shared := include "mux.serviceAccount" . }}
{{- if not .Values.serviceAccount.create }}
{{- $shared }}
{{- else if and (not .Values.rbac.create) (lookup "v1" "ServiceAccount" .Release.Namespace $shared) }}
{{- $shared }}
{{- else }}
{{- include "mux.fullname" . }}-hooks
{{- end }}
{{- end }}

{{- /* The label `mux_cluster` of this release's proxies. */}}
{{- define "mux.cluster" -}}
{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{- define "mux.pod" -}}
{{ include "mux.fullname" .root }}-{{ .ordinal }}
{{- end }}

{{- define "mux.selector" -}}
app.kubernetes.io/name: {{ include "mux.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "mux.labels" -}}
{{- $labels := include "mux.selector" . | fromYaml }}
{{- $_ := set $labels "app.kubernetes.io/version" (.Values.image.tag | default .Chart.AppVersion | trunc 63) }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" .Release.Service }}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- merge $labels (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- /* The name, namespace and labels of an object. Takes a list of the root context, the name and optional extra labels. */}}
{{- define "mux.metadata" -}}
{{- $root := first . -}}
name: {{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- merge (dict) (slice . 2 | first | default dict) (include "mux.labels" $root | fromYaml) | toYaml | nindent 2 }}
{{- end }}

{{- /* The labels of a pod. Takes a list of the root context and the component. Selector labels cannot be overridden. */}}
{{- define "mux.podLabels" -}}
{{- $root := first . }}
{{- $labels := set (include "mux.selector" $root | fromYaml) "app.kubernetes.io/component" (last .) }}
{{- $own := ternary $root.Values.podLabels dict (eq (last .) "replica") }}
{{- merge $labels ($own | default dict) ($root.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- define "mux.image" -}}
{{- $repository := required "image.repository is required: only a published chart has a default image. Set this value to the repository of the published image, or of one that you built from deploy/image/Containerfile" .Values.image.repository }}
{{- if .Values.image.digest }}
{{- printf "%s@%s" $repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}
{{- end }}

{{- define "mux.secret" -}}
{{- required "cluster.existingSecret is required: create the Secret with `muxd init --kubernetes` and set this value to its name" .Values.cluster.existingSecret | quote }}
{{- end }}
