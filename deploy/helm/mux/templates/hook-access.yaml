{{- /* What the Jobs in hooks.yaml need. These objects are earlier hooks, because the Jobs run before the release is changed. */}}
{{- define "mux.hook.metadata" -}}
{{ include "mux.metadata" (list . (print (include "mux.fullname" .) "-hooks")) }}
annotations:
  helm.sh/hook: pre-upgrade,pre-rollback
  helm.sh/hook-weight: "-2"
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- if not .Values.restore.enabled }}
{{- $account := .Values.serviceAccount }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mux.hook.metadata" . | nindent 2 }}
spec:
  {{- include "mux.policy.job" (list . "check" "members") | nindent 2 }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "mux.egress.client" . | nindent 4 }}
    {{- include "mux.egress.kubernetes" . | nindent 4 }}
{{- end }}
{{- if and $account.create $account.automountToken }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "mux.hook.metadata" . | nindent 2 }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "mux.hook.metadata" . | nindent 2 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "mux.hook.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "mux.hook.serviceAccount" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "mux.hook.serviceAccount" . }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
{{- end }}
